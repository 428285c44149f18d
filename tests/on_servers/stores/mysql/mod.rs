//! The MySQL store: the conformance suite, and what is specific to it.

mod access;
mod faults;
mod galera;
mod hosted;
mod proxies;
mod read_only;
mod replication;
pub(crate) mod server;
mod sessions;
mod tls;

lockattr::conformance! {
    name: suite,
    open: server::storage,
    supports: {
        shared: yes,
        permits: yes,
        atomic_many: "one statement grants one key, so several are taken one by one",
        keep: yes,
        once_per: yes,
        token_blocks: yes,
        token_floor: yes,
        watch: "MySQL cannot notify other connections, so waiters poll",
        one_step: yes,
        queue: "waiters poll",
        any_executor: yes,
        processes: yes,
        fresh_clients: yes,
        waitlist: yes,
        recent_runs: yes,
    }
}
