//! The schemes of URLs, and what to write instead of what others give out.

use crate::error::LockError;
use crate::store::support::scheme::normalize;

/// The schemes by the Cargo feature that adds them, and whether this build has it.
pub(super) const SCHEMES: [(Option<&str>, bool, &[&str]); 12] = [
    (None, true, &["memory", "quorum"]),
    (Some("etcd"), cfg!(feature = "etcd"), &["etcd"]),
    (Some("etcd-tls"), cfg!(feature = "etcd-tls-no-provider"), &["etcds"]),
    (Some("kubernetes"), cfg!(feature = "kubernetes-core"), &["kubernetes"]),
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
            "the URL starts with a quotation mark; remove the quotes, which `docker run --env-file` does not strip",
        ));
    }
    let Some((scheme, rest)) = url.split_once(':') else {
        return Err(setup(format!("the URL has no scheme; use one of {}", schemes())));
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

/// Returns a single store's URL with the store's own scheme, without connecting. For the CLI; not public API.
///
/// # Errors
///
/// Returns [`LockError::Setup`] if the scheme is unknown or its feature is disabled.
pub fn normalize_url(url: &str) -> Result<String, LockError> {
    let url = normalize(url.trim());
    let (scheme, rest) = split(&url)?;
    let is_enabled = SCHEMES.iter().any(|(_, is_enabled, names)| *is_enabled && names.contains(&&*scheme));
    if is_enabled {
        Ok(url[..url.len() - rest.len()].to_ascii_lowercase() + rest)
    } else {
        Err(unknown(&scheme))
    }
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
        return Some(format!("the URL has no scheme; use `{missing}://{scheme}:{port}`"));
    }
    if scheme == "jdbc" {
        return Some("unsupported JDBC URL; use `jdbc:postgresql://`, `jdbc:mysql://`, `jdbc:mariadb://` or `jdbc:sqlite:`".to_owned());
    }
    (scheme == "file" || scheme.starts_with("sqlite+")).then(|| {
        "clients disagree on which file this URL names; use `sqlite:` followed by an absolute path".to_owned()
    })
}

pub(super) fn unknown(scheme: &str) -> LockError {
    let known = SCHEMES.iter().find(|(.., names)| names.contains(&scheme));
    setup(match known {
        Some((Some(feature), ..)) => {
            format!("`{scheme}:` needs the Cargo feature `{feature}`; enable it on the lockattr dependency")
        }
        // A mistyped URL may have anything before its first colon, so that part is not shown.
        _ if !scheme.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+-.".contains(&byte)) => {
            format!("the URL has no scheme; use one of {}", schemes())
        }
        _ => format!("unknown URL scheme `{scheme}:`; use one of {}", schemes()),
    })
}

fn schemes() -> String {
    let lists = SCHEMES.iter().map(|(feature, is_here, names)| {
        let names = names.iter().map(|name| format!("`{name}:`")).collect::<Vec<_>>().join(", ");
        match feature {
            Some(feature) if *is_here => format!("{names} (feature `{feature}`)"),
            Some(feature) => format!("{names} (feature `{feature}`, disabled)"),
            None => names,
        }
    });
    lists.collect::<Vec<_>>().join("; ")
}
