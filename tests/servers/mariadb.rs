//! MariaDB, with a dedicated data directory; or MySQL, if `LOCKATTR_MYSQL_SERVER` names its `mysqld`.

use std::fs;
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;

use super::nobody::{as_nobody, give, is_root};
use super::template::{init_or_copy, run};
use super::{Failure, Place, Program, found};

/// The server runs this at each start. It creates the database that the tests use.
const INIT: &str = "create database if not exists app;\n";
/// By default, MySQL's `root` can only log in over a Unix socket.
const MYSQL_ROOT: &str = "create user if not exists root@'127.0.0.1';\n\
                          grant all on *.* to root@'127.0.0.1' with grant option;\n";

/// A server whose user `root` needs no password.
#[derive(Debug, Default)]
pub(crate) struct MariaDb {
    settings: Vec<String>,
    /// Options for the locker, at the end of the URL.
    told: &'static str,
}

impl MariaDb {
    /// A server with these extra settings, each as `name=value`.
    pub(crate) fn with(settings: &[&str]) -> Self {
        Self { settings: settings.iter().map(ToString::to_string).collect(), told: "" }
    }

    /// Lets lockers create the table.
    pub(crate) fn migrating(self) -> Self {
        Self { told: "&lockattr_migrate=true", ..self }
    }

    fn data(endpoint: &Place) -> PathBuf {
        endpoint.directory.join("data")
    }

    fn program(program: &Path, endpoint: &Place) -> Command {
        let mut command = as_nobody(program);
        // A starting server deletes temporary files there that may belong to other servers.
        command.env("TMPDIR", &endpoint.directory);
        command
    }
}

impl Program for MariaDb {
    fn command(&self, endpoint: &Place) -> Result<Command, Failure> {
        let mut command = if let Some(program) = mysql() {
            as_it_is(&program, endpoint)
        } else {
            let mut command = Self::program(&mariadb()?, endpoint);
            command.arg("--no-defaults");
            command
        };
        command.arg(format!("--datadir={}", Self::data(endpoint).display()));
        command.arg("--socket").arg(endpoint.directory.join("s"));
        command.arg("--init-file").arg(endpoint.directory.join("init.sql"));
        command.args(["--bind-address=127.0.0.1", "--port", &endpoint.port.to_string()]);
        command.args(["--skip-name-resolve", "--innodb-buffer-pool-size=32M", log_size()]);
        command.args(self.settings.iter().map(|setting| format!("--{setting}")));
        Ok(command)
    }

    fn prepare(&self, endpoint: &Place) -> Result<(), Failure> {
        let root = if is_mysql() { MYSQL_ROOT } else { "" };
        fs::write(endpoint.directory.join("init.sql"), format!("{INIT}{root}"))?;
        let mut install = if let Some(program) = mysql() {
            let mut install = as_it_is(&program, endpoint);
            install.arg("--initialize-insecure");
            install
        } else {
            give(&endpoint.directory)?;
            let mut install = Self::program(Path::new("mariadb-install-db"), endpoint);
            install.args(["--no-defaults", "--basedir=/usr", "--skip-test-db", "--skip-name-resolve"]);
            install.arg("--auth-root-authentication-method=normal");
            install
        };
        install.arg(log_size());
        // This must be a single argument. MariaDB's installer ignores any other form, and would use the system's
        // directory.
        install.arg(format!("--datadir={}", Self::data(endpoint).display()));
        install.current_dir(&endpoint.directory);
        // MySQL stores the server's UUID in the directory, and a replica needs its own.
        if is_mysql() {
            run(&mut install)
        } else {
            init_or_copy(&mariadb()?, &mut install, &Self::data(endpoint))
        }
    }

    fn asks(&self, endpoint: &Place) -> Result<(), Failure> {
        TcpStream::connect(endpoint.address())?;
        let log = fs::read_to_string(endpoint.directory.join("log"))?;
        let start = if is_mysql() { "starting as process" } else { "Starting MariaDB" };
        let started = log.rsplit(start).next().unwrap_or_default();
        if started.contains("ready for connections") {
            Ok(())
        } else {
            Err("the server is still starting".into())
        }
    }

    fn url(&self, address: SocketAddr) -> String {
        format!("mysql://root@{address}/app?ssl-mode=disabled{}", self.told)
    }
}

pub(crate) fn is_mysql() -> bool {
    mysql().is_some()
}

/// MySQL's binary, if it is to be used instead of MariaDB.
fn mysql() -> Option<PathBuf> {
    std::env::var_os("LOCKATTR_MYSQL_SERVER").map(PathBuf::from)
}

/// MySQL runs as the current user, because another one may have no access to its binary.
fn as_it_is(mysql: &Path, endpoint: &Place) -> Command {
    let mut command = Command::new(mysql);
    // Debian's build would not start without its import directory, which only the package's installation creates.
    command
        .env("TMPDIR", &endpoint.directory)
        .args(["--no-defaults", "--mysqlx=off", "--secure-file-priv=NULL"]);
    if is_root() {
        command.arg("--user=root");
    }
    command
}

fn log_size() -> &'static str {
    if is_mysql() { "--innodb-redo-log-capacity=16M" } else { "--innodb-log-file-size=8M" }
}

fn mariadb() -> Result<PathBuf, Failure> {
    found(&["mariadbd".into(), "/usr/sbin/mariadbd".into()], "`apt-get install mariadb-server`")
}
