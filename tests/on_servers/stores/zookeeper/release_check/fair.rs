//! The conformance suite with `fair=true`.

use super::store_at;

lockattr::conformance! {
    name: suite,
    open: |storage: String| async move { store_at(&storage).await },
    supports: {
        shared: yes,
        permits: yes,
        atomic_many: "several keys are taken one by one",
        keep: yes,
        once_per: yes,
        token_blocks: yes,
        token_floor: yes,
        watch: yes,
        one_step: yes,
        queue: "waiters are told that the key is free",
        any_executor: yes,
        processes: yes,
        fresh_clients: yes,
        waitlist: yes,
        recent_runs: yes,
    }
}
