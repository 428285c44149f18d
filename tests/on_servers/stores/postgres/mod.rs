//! The PostgreSQL store: the conformance suite, and what is specific to it.

mod access;
mod audit;
mod campaign;
mod checks;
mod durability;
mod faults;
mod hosted;
mod idle;
mod prepared;
mod schemas;
pub(crate) mod server;
mod tables;
mod tls;
mod waiting;
mod wrapper;

lockattr::conformance! {
    name: suite,
    open: server::storage,
    supports: {
        shared: yes,
        permits: yes,
        atomic_many: yes,
        keep: yes,
        once_per: yes,
        token_blocks: yes,
        token_floor: yes,
        watch: yes,
        one_step: yes,
        queue: "it has a waitlist",
        any_executor: yes,
        processes: yes,
        fresh_clients: yes,
        waitlist: yes,
        recent_runs: yes,
    }
}
