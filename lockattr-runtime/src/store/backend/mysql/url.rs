//! What a `mysql:` URL says to the driver.

use sqlx::mysql::MySqlConnectOptions;

use crate::store::support::sql::{Driver, Other, Place, Table, check_places, host_is_missing, read_by};

/// The names are those of MySQL's own programs, and of drivers for Java, Go and JavaScript.
const DRIVER: Driver = Driver {
    // Not the character set and the time zone: the store's statements depend on neither, and other drivers have other names
    // for both, which the server would refuse.
    reads: &["socket", "statement-cache-capacity"],
    mode: ("ssl-mode", &["disabled", "preferred", "required", "verify_ca", "verify_identity"]),
    tls: &[("sslca", "ssl-ca"), ("sslcert", "ssl-cert"), ("sslkey", "ssl-key")],
    others: &[
        Other {
            names: &["ssl", "tls", "usessl", "requiressl"],
            harmless: &["false", "0", "no", "disable"],
            implied_by: "required",
            advice: "is written `ssl-mode=`, from `disabled` to `verify_identity`",
        },
        Other {
            names: &["sslaccept", "verifyservercertificate"],
            harmless: &["false", "accept_invalid_certs"],
            implied_by: "verify_identity",
            advice: "is written `ssl-mode=verify_identity`",
        },
        Other {
            names: &["sslcapath", "sslcrl", "sslcrlpath", "sslcipher", "tlsciphersuites"],
            harmless: &[],
            implied_by: "",
            advice: "is not supported; `ssl-ca=` names a file with the certificates to trust",
        },
        Other {
            names: &["tlsversion", "enabledtlsprotocols"],
            harmless: &["tlsv1.2", "tlsv1.2,tlsv1.3"],
            implied_by: "",
            advice: "is not supported with this value; leave it out for TLS 1.2 or 1.3 as the server prefers",
        },
        Other {
            names: &["user", "username", "password", "pass"],
            harmless: &[],
            implied_by: "",
            advice: "stands before the host, as in `mysql://user:password@host/database`",
        },
    ],
};

/// Errors must not repeat any part of the URL: the password may be anywhere in it.
pub(super) fn read(url: &str, table: &Table) -> Result<MySqlConnectOptions, String> {
    // The driver accepts no user before a host that is missing, and takes this host if there is none.
    let named = host_is_missing(url)?.map(|(before, after)| format!("{before}localhost{after}"));
    let url = named.as_deref().unwrap_or(url);
    let (place, parameters) = read_by(&DRIVER, url)?;
    let options: MySqlConnectOptions = format!("{place}?{}", parameters.join("&")).parse().map_err(|_| {
        "the URL of the MySQL server cannot be used; it is written as in \
         `mysql://user:password@host:3306/database`, or `mysql://user@localhost/database?socket=/run/mysqld/mysqld.sock`, \
         with `%` before the hexadecimal code of each special character in a name or password"
            .to_owned()
    })?;
    let socket = options.get_socket().and_then(|socket| socket.to_str()).unwrap_or_default();
    let port = options.get_port().to_string();
    let used: [Place<'_>; 5] = [
        ("server", options.get_host(), &["host", "hostname", "hostaddr", "server", "servername"]),
        ("server", socket, &["socket", "socketpath", "unixsock", "unixsocket", "unixsocketpath"]),
        ("port", &port, &["port"]),
        (
            "database",
            options.get_database().unwrap_or_default(),
            &["database", "databasename", "db", "dbname", "schema"],
        ),
        ("table", table.plain(), &["table", "tablename"]),
    ];
    let form = "`mysql://user:password@host:3306/database?socket=/path&lockattr_table=name`";
    check_places(url, &["socket"], &used, form)?;
    Ok(options)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tls_is_as_strict_as_the_url_says() {
        for (query, expected) in [
            ("sslMode=VERIFY_IDENTITY", "VerifyIdentity"),
            ("ssl_mode=verify_ca&sslCa=/ca.pem", "VerifyCa"),
            ("ssl-mode=REQUIRED&parseTime=true", "Required"),
            ("useSSL=true&ssl-mode=required", "Required"),
            ("useSSL=false", "Preferred"),
        ] {
            let read = read(&format!("mysql://host/app?{query}"), &Table::default('`')).unwrap();
            assert_eq!(format!("{:?}", read.get_ssl_mode()), expected, "{query}");
        }
    }

    #[test]
    fn a_name_for_the_certificate_is_not_ignored() {
        let read = read("mysql://host/app?tls-sni-servername=db.example", &Table::default('`'));
        assert!(read.is_err_and(|why| why.contains("ssl-mode")));
    }

    #[test]
    fn a_user_without_a_host_is_read() {
        let read = read("mysql://ann:p%40ss@/app?socket=/cloudsql/x", &Table::default('`')).unwrap();
        assert_eq!((read.get_username(), read.get_host()), ("ann", "localhost"));
        assert_eq!(read.get_socket().and_then(|socket| socket.to_str()), Some("/cloudsql/x"));
    }
}
