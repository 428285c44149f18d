//! The schemes of URLs, and what to write instead of what others give out.

use crate::error::LockError;

/// The schemes by the Cargo feature that adds them, and whether this build has it.
pub(super) const SCHEMES: [(Option<&str>, bool, &[&str]); 11] = [
    (None, true, &["memory", "quorum"]),
    (Some("etcd"), cfg!(feature = "etcd"), &["etcd"]),
    (Some("etcd-tls"), cfg!(feature = "etcd-tls-no-provider"), &["etcds"]),
    (Some("mongodb"), cfg!(feature = "mongodb-core"), &["mongodb"]),
    (Some("mongodb-srv"), cfg!(feature = "mongodb-srv"), &["mongodb+srv"]),
    (Some("mysql"), cfg!(feature = "mysql"), &["mysql", "mariadb"]),
    (Some("postgres"), cfg!(feature = "postgres"), &["postgres", "postgresql"]),
    (Some("redis"), cfg!(feature = "redis"), &REDIS),
    (Some("redis-tls"), cfg!(feature = "redis-tls-no-provider"), &REDISS),
    (Some("sqlite"), cfg!(feature = "sqlite-system"), &["sqlite"]),
    (Some("zookeeper"), cfg!(feature = "zookeeper"), &["zookeeper", "zookeepers"]),
];

const REDIS: [&str; 9] = [
    "redis", "unix", "redis+unix", "redis+sentinel", "redis+cluster", "valkey", "valkey+sentinel",
    "valkey+cluster", "valkey+unix",
];
const REDISS: [&str; 6] =
    ["rediss", "valkeys", "rediss+sentinel", "valkeys+sentinel", "rediss+cluster", "valkeys+cluster"];

/// What other programs call these schemes.
const OTHERS: [(&str, &str); 6] = [
    ("file", "sqlite"),
    ("mysql2", "mysql"),
    ("pgsql", "postgres"),
    ("postgis", "postgres"),
    ("sqlite3", "sqlite"),
    ("zk", "zookeeper"),
];

/// The schemes by the port that their servers usually have.
const PORTS: [(&str, &str); 6] = [
    ("2181", "zookeeper"),
    ("2379", "etcd"),
    ("3306", "mysql"),
    ("5432", "postgres"),
    ("6379", "redis"),
    ("27017", "mongodb"),
];

pub(super) fn setup(reason: impl Into<String>) -> LockError {
    LockError::Setup { reason: reason.into() }
}

/// The URL's scheme, in lower case, and what follows its colon. Fails if no store has that scheme.
pub(crate) fn split(url: &str) -> Result<(String, &str), LockError> {
    if url.starts_with(['"', '\'', '`']) {
        return Err(setup(
            "the URL begins with a quotation mark, which is no part of it; some programs do not take the quotation marks \
             away that stand around a value in an environment file",
        ));
    }
    let Some((scheme, rest)) = url.split_once(':') else {
        return Err(setup(format!(
            "a store's URL begins with a scheme, as in `memory:` or `sqlite:locks.db`; the schemes are {}",
            schemes()
        )));
    };
    let scheme = scheme.to_ascii_lowercase();
    // Some write `redis-sentinel:`.
    for scheme in [&scheme, &scheme.replace('-', "+")] {
        if is_known(scheme) {
            return Ok((scheme.clone(), rest));
        }
    }
    Err(instead(&scheme, rest).map_or_else(|| unknown(&scheme), setup))
}

fn is_known(scheme: &str) -> bool {
    SCHEMES.iter().any(|(.., names)| names.contains(&scheme))
}

/// What to write instead, if that can be told. Repeats no more of the URL than its scheme, or host and port.
fn instead(scheme: &str, rest: &str) -> Option<String> {
    let port = rest.split(['/', ',']).next().unwrap_or_default();
    if let Some((port, missing)) = PORTS.iter().find(|(known, _)| *known == port)
        && scheme.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-.".contains(&byte))
    {
        return Some(format!("the URL lacks its scheme; write `{missing}://{scheme}:{port}`"));
    }
    if scheme == "jdbc" {
        return Some(
            "this is a URL for Java; leave out `jdbc:`, and write user and password before the host, as in \
             `mysql://user:password@host/database`"
                .to_owned(),
        );
    }
    if let Some((_, ours)) = OTHERS.iter().find(|(theirs, _)| *theirs == scheme) {
        return Some(format!("no store has the URL scheme `{scheme}:`; write `{ours}:`"));
    }
    let (ours, _) = scheme.split_once('+')?;
    let has_driver =
        is_known(ours) && ["maria", "mysql", "postgres", "sqlite"].iter().any(|sql| ours.starts_with(sql));
    has_driver.then(|| {
        format!("no store has the URL scheme `{scheme}:`, which names a driver of another language; write `{ours}:`")
    })
}

pub(super) fn unknown(scheme: &str) -> LockError {
    let known = SCHEMES.iter().find(|(.., names)| names.contains(&scheme));
    setup(match known {
        Some((Some(feature), ..)) => format!(
            "`{scheme}:` needs the Cargo feature `{feature}` of lockattr, which this build does not have; add it to the \
             dependency's `features`"
        ),
        // A mistyped URL may have anything before its first colon, so that part is not shown.
        _ if !scheme.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+-.".contains(&byte)) => {
            format!("the URL does not begin with a scheme; the schemes are {}", schemes())
        }
        _ => format!("no store has the URL scheme `{scheme}:`; the schemes are {}", schemes()),
    })
}

fn schemes() -> String {
    let lists = SCHEMES.iter().map(|(feature, is_here, names)| {
        let names = names.iter().map(|name| format!("`{name}:`")).collect::<Vec<_>>().join(", ");
        match feature {
            Some(feature) if *is_here => format!("{names} (feature `{feature}`)"),
            Some(feature) => format!("{names} (feature `{feature}`, not in this build)"),
            None => names,
        }
    });
    lists.collect::<Vec<_>>().join("; ")
}
