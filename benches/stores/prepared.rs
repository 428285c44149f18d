//! PostgreSQL's CPU time for a call, with and without prepared statements. It needs Linux.

use std::fs::read_to_string;
use std::process::Command;
use std::time::Duration;

use futures_util::future::try_join_all;
use lockattr::{LockError, Locker};

use crate::servers::postgres::Postgres;
use crate::servers::{Failure, Server};
use crate::table::Table;

const ROUNDS: usize = 7;
const CALLS_PER_TASK: u32 = 500;

pub(crate) async fn measure() -> Result<(), Failure> {
    let server = Server::start(Postgres::with(&["autovacuum=off"]).migrating())?;
    let plain = Locker::connect(&format!("{}&lockattr_prepare=false", server.url())).await?;
    let lockers = [plain, Locker::connect(&server.url()).await?];

    for tasks in [1, 8] {
        let mut table = Table::new(&["plain statements", "prepared statements"]);
        // The first round opens the connections, and prepares their statements.
        for round in 0..=ROUNDS {
            for (variant, locker) in lockers.iter().enumerate() {
                let before = cpu_time(&server)?;
                try_join_all((0..tasks).map(|task| call_repeatedly(locker, task))).await?;
                if round > 0 {
                    table.add(variant, cpu_time(&server)?.saturating_sub(before) / (tasks * CALLS_PER_TASK));
                }
            }
        }
        table.print(&format!("The server's CPU time for a call, with {tasks} at a time"));
    }
    Ok(())
}

async fn call_repeatedly(locker: &Locker, task: u32) -> Result<(), LockError> {
    for _ in 0..CALLS_PER_TASK {
        locker.lock(format!("task:{task}")).run(async |_| ()).await?;
    }
    Ok(())
}

/// The sum over the server's running processes.
fn cpu_time(server: &Server) -> Result<Duration, Failure> {
    let pid_file = read_to_string(server.endpoint.directory.join("data/postmaster.pid"))?;
    let parent = pid_file.lines().next().ok_or("the PID file is empty")?;
    let mut nanos = 0;
    for child in String::from_utf8(Command::new("pgrep").args(["-P", parent]).output()?.stdout)?.lines() {
        let times = read_to_string(format!("/proc/{child}/schedstat"))?;
        nanos += times.split(' ').next().unwrap_or_default().parse::<u64>()?;
    }
    Ok(Duration::from_nanos(nanos))
}
