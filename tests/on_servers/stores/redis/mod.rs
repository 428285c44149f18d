//! The Redis store: the conformance suite, and what is specific to it.

pub(super) mod access;
mod batches;
pub(super) mod cluster;
mod data;
mod failing_commands;
mod faults;
mod grant_channel;
mod hosted;
mod logins;
mod nodes;
mod planned_failover;
mod policies;
mod relatives;
mod replicas;
mod retention;
#[cfg(target_os = "linux")]
mod rules;
mod runtimes;
mod sentinel;
pub(crate) mod server;
mod sharding_proxy;
mod tls;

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
        queue: yes,
        any_executor: yes,
        processes: yes,
        fresh_clients: yes,
        waitlist: "it has no waitlist",
        recent_runs: yes,
    }
}

mod release_check {
    use super::*;

    lockattr::conformance! {
        name: quorum,
        open: server::quorum,
        supports: {
            shared: "exclusive leases only",
            permits: "exclusive leases only",
            atomic_many: "a quorum takes several keys one by one",
            keep: yes,
            once_per: "its nodes' windows begin and end at different times",
            token_blocks: yes,
            token_floor: yes,
            watch: "waiters poll",
            one_step: "contenders may each get a minority",
            queue: "waiters poll",
            any_executor: yes,
            processes: yes,
            fresh_clients: yes,
            waitlist: "waiters poll",
            recent_runs: "a quorum lists no runs",
        }
    }
}
