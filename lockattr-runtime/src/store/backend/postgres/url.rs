//! What a `postgres:` URL says to the driver.

use sqlx::postgres::{PgConnectOptions, PgSslMode};
use tracing::dispatcher::{self, Dispatch};

use crate::rt::sync::Mutex;
use crate::store::support::sql::{Driver, Other, Place, Table, check_places, host_is_missing, read_by};
use crate::store::support::url::split;

/// The names are those of libpq (PostgreSQL's manual, "Parameter Key Words"), and some of other languages' drivers.
const DRIVER: Driver = Driver {
    reads: &[
        "host", "hostaddr", "port", "dbname", "user", "password", "application_name", "options", "options[",
        "statement-cache-capacity",
    ],
    mode: ("sslmode", &["disable", "allow", "prefer", "require", "verify-ca", "verify-full"]),
    tls: &[
        ("sslrootcert", "sslrootcert"),
        ("sslca", "sslrootcert"),
        ("sslcert", "sslcert"),
        ("sslkey", "sslkey"),
    ],
    others: &[
        Other {
            names: &["ssl", "tls", "usessl", "requiressl"],
            harmless: &["false", "0", "no", "disable"],
            implied_by: "require",
            advice: "is written `sslmode=`, from `disable` to `verify-full`",
        },
        Other {
            names: &["sslaccept"],
            harmless: &["accept_invalid_certs"],
            implied_by: "verify-full",
            advice: "is written `sslmode=verify-full`",
        },
        Other {
            names: &["channelbinding", "requireauth"],
            harmless: &["disable", "prefer"],
            implied_by: "verify-full",
            advice: "is not supported; `sslmode=verify-full` makes sure of the server in another way",
        },
        Other {
            names: &["sslpassword"],
            harmless: &[],
            implied_by: "",
            advice: "is not supported; give `sslkey=` a file without a password",
        },
        Other {
            names: &["sslcrl", "sslcrldir", "requirepeer"],
            harmless: &[],
            implied_by: "",
            advice: "is not supported, and the store does not connect without what it promises; leave it out",
        },
        Other {
            names: &[
                "sslminprotocolversion", "sslmaxprotocolversion", "sslnegotiation", "sslsni",
                "sslcompression",
            ],
            harmless: &["tlsv1", "tlsv1.1", "tlsv1.2", "postgres", "0", "1"],
            implied_by: "",
            advice: "is not supported with this value; leave it out for TLS 1.2 or 1.3 as the server prefers",
        },
        Other {
            names: &["sslcertmode", "gssencmode"],
            harmless: &["allow", "disable", "prefer"],
            implied_by: "",
            advice: "is not supported with this value; `sslmode=` protects the connection",
        },
        Other {
            names: &["targetsessionattrs"],
            harmless: &["any", "read-write", "primary"],
            implied_by: "",
            advice: "asks for a server that takes no writes, and locks need the primary",
        },
        Other { names: &["username"], harmless: &[], implied_by: "", advice: "is written `user=`" },
    ],
};

/// Errors must not repeat any part of the URL: the password may be anywhere in it.
pub(super) fn read(url: &str, table: &Table) -> Result<PgConnectOptions, String> {
    let moved = host_is_missing(url)?.map(|(before, after)| with_user_after_path(before, after));
    let url = moved.as_deref().unwrap_or(url);
    let (place, mut parameters) = read_by(&DRIVER, url)?;
    // To this driver `system` is the name of a file. Without a file it trusts the system's certificates.
    let trusts_system = parameters.iter().any(|parameter| parameter == "sslrootcert=system");
    parameters.retain(|parameter| parameter != "sslrootcert=system");
    let read = unlogged(|| format!("{place}?{}", parameters.join("&")).parse());
    let mut options: PgConnectOptions = read.map_err(|_| {
        "the URL of the PostgreSQL server cannot be used; it is written as in \
         `postgres://user:password@host:5432/database`, or `postgres:///database?host=/run/postgresql&user=name`, \
         with `%` before the hexadecimal code of each special character in a name or password"
            .to_owned()
    })?;
    let socket = options.get_socket().and_then(|socket| socket.to_str()).unwrap_or_default();
    let port = options.get_port().to_string();
    // The server takes the user's name for the database if it gets none.
    let database = options.get_database().unwrap_or(options.get_username());
    let used: [Place<'_>; 5] = [
        ("server", options.get_host(), &["host", "hostname", "hostaddr", "server", "servername", "service"]),
        ("server", socket, &["socket", "socketpath", "unixsock", "unixsocket", "unixsocketpath"]),
        ("port", &port, &["port"]),
        ("database", database, &["database", "databasename", "db", "dbname"]),
        ("table", table.plain(), &["table", "tablename"]),
    ];
    let form = "`postgres://user:password@host:5432/database?lockattr_table=name`";
    check_places(url, &["host", "hostaddr", "port", "dbname"], &used, form)?;
    // As PostgreSQL's own programs do. This driver would not look at the certificate.
    if trusts_system {
        options = options.ssl_mode(PgSslMode::VerifyFull);
    } else if parameters.iter().any(|parameter| parameter.starts_with("sslrootcert="))
        && matches!(options.get_ssl_mode(), PgSslMode::Require)
    {
        options = options.ssl_mode(PgSslMode::VerifyCa);
    }
    Ok(options)
}

/// Without a password, the driver looks for one in `~/.pgpass`, and logs the lines there that it cannot read.
fn unlogged<T>(read: impl FnOnce() -> T) -> T {
    static ALONE: Mutex<()> = Mutex::new(());
    if dispatcher::has_been_set() {
        return dispatcher::with_default(&Dispatch::none(), read);
    }
    // The program may log by the crate `log`. A dispatcher, even for a moment, would silence that for good.
    let _alone = ALONE.lock();
    let level = log::max_level();
    log::set_max_level(log::LevelFilter::Off);
    let read = read();
    log::set_max_level(level);
    read
}

/// Moves user and password to the parameters. The driver accepts none before a host that is missing.
fn with_user_after_path(before: &str, after: &str) -> String {
    let (scheme, user) = before.trim_end_matches('@').split_once("://").unwrap_or_default();
    let (path, query) = split::at_query(after);
    // There a `+` would be a blank, and a `&` would end the value.
    let value = |text: &str| text.replace('+', "%2B").replace('&', "%26");
    let user = match user.split_once(':') {
        Some((user, password)) => format!("user={}&password={}", value(user), value(password)),
        None => format!("user={}", value(user)),
    };
    format!("{scheme}://{}?{user}&{query}", if path.is_empty() { "/" } else { path })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(url: &str) -> PgConnectOptions {
        read(url, &Table::default('"')).unwrap()
    }

    #[test]
    fn a_user_without_a_host_is_read() {
        let read = options("postgres://ann:p%40+&s@/app?host=/cloudsql/project:region:name");
        assert_eq!((read.get_username(), read.get_database()), ("ann", Some("app")));
        assert_eq!(
            read.get_socket().and_then(|socket| socket.to_str()),
            Some("/cloudsql/project:region:name")
        );
        assert!(format!("{read:?}").contains("\"p@+&s\""), "{read:?}");
        assert_eq!(options("postgres://ann@").get_username(), "ann");
    }

    #[test]
    fn tls_is_as_strict_as_the_url_says() {
        let mode =
            |query: &str| format!("{:?}", options(&format!("postgres://host/app?{query}")).get_ssl_mode());
        for (query, expected) in [
            ("sslMode=REQUIRE", "Require"),
            ("ssl_mode=verify-full&channel_binding=require", "VerifyFull"),
            ("sslmode=require&sslrootcert=/ca.pem", "VerifyCa"),
            ("sslmode=require&sslrootcert=system", "VerifyFull"),
            ("sslrootcert=system&sslmode=require", "VerifyFull"),
            ("ssl=true&sslmode=verify-ca", "VerifyCa"),
            ("ssl=false", "Prefer"),
        ] {
            assert_eq!(mode(query), expected, "{query}");
        }
    }
}
