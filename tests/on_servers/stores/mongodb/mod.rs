//! The MongoDB store: the conformance suite, and what is specific to it.

mod access;
mod audit;
mod collections;
mod faults;
mod managed;
mod recovery;
mod round_trips;
pub(crate) mod server;
mod step_down;
mod write_concerns;

mod release_check {
    use super::write_concerns;

    mod topologies;
}

lockattr::conformance! {
    name: suite,
    open: server::storage,
    supports: {
        shared: yes,
        permits: yes,
        atomic_many: "one step changes one document, so several keys are taken one by one",
        keep: yes,
        once_per: yes,
        token_blocks: yes,
        token_floor: yes,
        watch: yes,
        one_step: yes,
        queue: "waiters poll",
        any_executor: yes,
        processes: yes,
        fresh_clients: yes,
        waitlist: yes,
        recent_runs: yes,
    }
}
