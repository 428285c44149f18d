//! Runs the conformance suite on the stores without a server, and tests what is particular to one of them.

mod broken;
mod cells;
mod dated_cells;
mod file_cells;
mod self_test;
mod self_test_report;
mod shelf;
pub(crate) mod sqlite;
mod wrappers;

use std::collections::HashMap;
use std::sync::{LazyLock, Mutex};

use lockattr::store::{MemoryStore, Quorum};

static MEMORY: LazyLock<Mutex<HashMap<String, MemoryStore>>> = LazyLock::new(Mutex::default);

lockattr::conformance! {
    name: memory,
    open: |storage| async move { MEMORY.lock().unwrap().entry(storage).or_default().clone() },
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
        processes: "its records are in the memory of one process",
        fresh_clients: yes,
        waitlist: "its waiters use the queue",
        recent_runs: yes,
    }
}

lockattr::conformance! {
    name: quorum,
    open: |storage: String| async move {
        let node = |node: usize| MEMORY.lock().unwrap().entry(format!("{storage}, {node}")).or_default().clone();
        Quorum::new((0..5).map(node)).unwrap()
    },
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
        processes: "its records are in the memory of one process",
        fresh_clients: yes,
        waitlist: "waiters poll",
        recent_runs: "a quorum lists no runs",
    }
}
