//! A SQL server with an asynchronous replica, whose promotion loses writes.

use std::fs;

use super::mariadb::{MariaDb, is_mysql};
use super::postgres::{self, Postgres};
use super::{Failure, Program as _, Server};

pub struct Pair {
    pub primary: Server,
    pub replica: Server,
    is_postgres: bool,
}

impl Pair {
    pub fn postgres() -> Result<Self, Failure> {
        let primary = Server::start(Postgres::with(&["fsync=off"]).migrating())?;
        let url = Postgres::default().url(primary.endpoint.address());
        let replica = Server::start(Postgres::standby_of(url).migrating())?;
        Ok(Self { primary, replica, is_postgres: true })
    }

    pub fn mysql() -> Result<Self, Failure> {
        let primary = Server::start(MariaDb::with(&["log-bin", "server-id=1"]).migrating())?;
        let mut replica = Server::start(MariaDb::with(&["server-id=2", "skip-slave-start"]).migrating())?;
        let port = primary.endpoint.port;
        let follow = if is_mysql() {
            format!(
                "change replication source to source_host = '127.0.0.1', source_port = {port}, source_user = 'root'"
            )
        } else {
            format!("change master to master_host = '127.0.0.1', master_port = {port}, master_user = 'root'")
        };

        // Only this start follows the primary.
        let init_file = replica.endpoint.directory.join("init.sql");
        let init = fs::read_to_string(&init_file)?;
        fs::write(&init_file, format!("{init}\n{follow};\nstart replica;\n"))?;
        replica.kill()?;
        replica.restart()?;
        fs::write(&init_file, init)?;
        Ok(Self { primary, replica, is_postgres: false })
    }

    /// From now on, the replica misses the primary's writes.
    pub fn stop_replication(&mut self) -> Result<(), Failure> {
        self.replica.kill()
    }

    /// Crashes the primary, and promotes the replica at its own address.
    pub fn fail_over(&mut self) -> Result<(), Failure> {
        self.replica.kill()?;
        self.primary.kill()?;
        self.replica.restart()?;
        if self.is_postgres {
            postgres::execute(
                &Postgres::default().url(self.replica.endpoint.address()),
                "select pg_promote()",
            )?;
        }
        Ok(())
    }

    /// Like [`fail_over`](Self::fail_over), but the replica takes over the primary's address.
    pub fn fail_over_in_place(&mut self) -> Result<(), Failure> {
        self.replica.endpoint.port = self.primary.endpoint.port;
        self.fail_over()
    }
}
