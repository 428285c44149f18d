//! MariaDB, with a dedicated data directory; or MySQL, if `LOCKATTR_MYSQL_SERVER` names its `mysqld`.
//! `LOCKATTR_MARIADB_HOME` selects a MariaDB that `ci/unpack.sh` has unpacked, instead of the system's.

use std::fs;
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;

use super::nobody::{as_nobody, chown_to_nobody, is_root};
use super::template::{init_or_copy, run};
use super::{Endpoint, Failure, Program, find_binary};

/// The server runs this at each start. It creates the database that the tests use.
const INIT_SQL: &str = "create database if not exists app;\n";
/// By default, MySQL's `root` can only log in over a Unix socket.
const MYSQL_ROOT_SQL: &str = "create user if not exists root@'127.0.0.1';\n\
                          grant all on *.* to root@'127.0.0.1' with grant option;\n";

/// A server whose user `root` needs no password.
#[derive(Debug, Default)]
pub struct MariaDb {
    settings: Vec<String>,
    /// Options for the locker, at the end of the URL.
    url_options: &'static str,
}

impl MariaDb {
    /// A server with these extra settings, each as `name=value`.
    pub fn with(settings: &[&str]) -> Self {
        Self { settings: settings.iter().map(ToString::to_string).collect(), url_options: "" }
    }

    /// Lets lockers create the table.
    #[must_use]
    pub fn migrating(self) -> Self {
        Self { url_options: "&lockattr_migrate=true", ..self }
    }

    fn data_directory(endpoint: &Endpoint) -> PathBuf {
        endpoint.directory.join("data")
    }

    fn mariadb_command(program: &Path, endpoint: &Endpoint) -> Command {
        let mut command = as_nobody(program);
        // A starting server deletes temporary files there that may belong to other servers.
        command.env("TMPDIR", &endpoint.directory);
        command
    }
}

impl Program for MariaDb {
    fn command(&self, endpoint: &Endpoint) -> Result<Command, Failure> {
        let mut command = if let Some(program) = mysql_binary() {
            mysql_command(&program, endpoint)
        } else {
            let mut command = Self::mariadb_command(&mariadb_binary()?, endpoint);
            command.arg("--no-defaults");
            if let Some(home) = mariadb_home() {
                command.arg("--basedir").arg(home.join("usr"));
                command.arg("--plugin-dir").arg(home.join("usr/lib/mysql/plugin"));
            }
            command
        };
        command.arg(format!("--datadir={}", Self::data_directory(endpoint).display()));
        command.arg("--socket").arg(endpoint.directory.join("s"));
        command.arg("--init-file").arg(endpoint.directory.join("init.sql"));
        command.args(["--bind-address=127.0.0.1", "--port", &endpoint.port.to_string()]);
        command.args(["--skip-name-resolve", "--innodb-buffer-pool-size=32M", log_size_argument()]);
        command.args(self.settings.iter().map(|setting| format!("--{setting}")));
        Ok(command)
    }

    fn prepare(&self, endpoint: &Endpoint) -> Result<(), Failure> {
        let root = if is_mysql() { MYSQL_ROOT_SQL } else { "" };
        fs::write(endpoint.directory.join("init.sql"), format!("{INIT_SQL}{root}"))?;

        let mut install = if let Some(program) = mysql_binary() {
            let mut install = mysql_command(&program, endpoint);
            install.arg("--initialize-insecure");
            install
        } else {
            chown_to_nobody(&endpoint.directory)?;
            let base = mariadb_home().unwrap_or_else(|| "/usr".into());
            let mut install = Self::mariadb_command(&base.join("bin/mariadb-install-db"), endpoint);
            install.arg("--no-defaults").arg(format!("--basedir={}", base.display()));
            install.args(["--skip-test-db", "--skip-name-resolve"]);
            install.arg("--auth-root-authentication-method=normal");
            install
        };

        install.arg(log_size_argument());
        // This must be a single argument. MariaDB's installer ignores any other form, and would use the system's
        // directory.
        install.arg(format!("--datadir={}", Self::data_directory(endpoint).display()));
        install.current_dir(&endpoint.directory);

        // MySQL stores the server's UUID in the directory, and a replica needs its own.
        if is_mysql() {
            run(&mut install)
        } else {
            init_or_copy(&mariadb_binary()?, &mut install, &Self::data_directory(endpoint))
        }
    }

    fn check_ready(&self, endpoint: &Endpoint) -> Result<(), Failure> {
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
        format!("mysql://root@{address}/app?ssl-mode=disabled{}", self.url_options)
    }
}

pub fn is_mysql() -> bool {
    mysql_binary().is_some()
}

/// MySQL's binary, if it is to be used instead of MariaDB.
fn mysql_binary() -> Option<PathBuf> {
    std::env::var_os("LOCKATTR_MYSQL_SERVER").map(PathBuf::from)
}

/// MySQL runs as the current user, because another one may have no access to its binary.
fn mysql_command(mysql: &Path, endpoint: &Endpoint) -> Command {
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

fn log_size_argument() -> &'static str {
    if is_mysql() { "--innodb-redo-log-capacity=16M" } else { "--innodb-log-file-size=8M" }
}

fn mariadb_home() -> Option<PathBuf> {
    std::env::var_os("LOCKATTR_MARIADB_HOME").map(PathBuf::from)
}

fn mariadb_binary() -> Result<PathBuf, Failure> {
    if let Some(home) = mariadb_home() {
        return Ok(home.join("bin/mariadbd"));
    }
    find_binary(&["mariadbd".into(), "/usr/sbin/mariadbd".into()], "`apt-get install mariadb-server`")
}
