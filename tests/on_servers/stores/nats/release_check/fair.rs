//! The conformance suite with `fair=true`.

use super::storage_with;

lockattr::conformance! {
    name: suite,
    open: |name| storage_with(name, "&fair=true"),
    supports: {
        shared: yes,
        permits: yes,
        atomic_many: "a message changes one key",
        keep: yes,
        once_per: yes,
        token_blocks: yes,
        token_floor: yes,
        watch: yes,
        one_step: yes,
        queue: "waiters race when they are woken",
        any_executor: yes,
        processes: yes,
        fresh_clients: yes,
        waitlist: yes,
        recent_runs: yes,
    }
}
