//! Opens a store by its URL.
//!
//! Invariant: errors show only a URL's scheme and a file's path. Any other part may be a password.

pub(crate) mod lazy;
mod quorum;
pub(super) mod scheme;
mod stores;

use std::sync::Arc;

use self::scheme::{opener_for_scheme, split_known_scheme};
use super::backend::quorum::Quorum;
use super::contract::erased::{ErasedStore, erase};
use super::support::scheme::resolve_scheme_alias;
use crate::error::LockError;
use crate::rt::future::BoxFuture;

/// Opens the store that `url` names, ignoring whitespace around it. `STORES` lists the schemes.
///
/// The future is boxed as `dyn`, or the user's crate would compile those of the quorum and of Redis again.
pub(crate) fn connect(url: &str) -> BoxFuture<'_, Result<Arc<dyn ErasedStore>, LockError>> {
    Box::pin(async move {
        let url = url.trim();
        match url.split_once(':') {
            Some((scheme, nodes)) if scheme.eq_ignore_ascii_case("quorum") => {
                Ok(erase(Quorum::connect(nodes.split_ascii_whitespace()).await?))
            }
            _ => connect_single(url).await,
        }
    })
}

/// Opens a member of a quorum. It connects lazily if possible, so that one unavailable server does not prevent the
/// quorum from using the others.
pub(crate) async fn connect_quorum_member(url: &str) -> Result<Arc<dyn ErasedStore>, LockError> {
    #[cfg(feature = "redis")]
    if let Some(store) = super::backend::redis::RedisOptions::open_if_redis_url(url)? {
        return Ok(erase(store));
    }
    connect_single(url).await
}

/// Opens a store that is not a quorum. The future is boxed as `dyn`, because the compiler would otherwise process the
/// futures of all stores again for each caller.
fn connect_single(url: &str) -> BoxFuture<'_, Result<Arc<dyn ErasedStore>, LockError>> {
    Box::pin(async move {
        let url = &*resolve_scheme_alias(url);
        let (scheme, rest) = split_known_scheme(url)?;
        (opener_for_scheme(&scheme)?.connect)(url, rest).await
    })
}

#[cfg(test)]
mod tests {
    use super::scheme::{unknown_or_disabled_scheme_error, validate_url};
    use super::stores::STORES;
    use super::*;

    async fn connect_error(url: &str) -> String {
        match connect(url).await {
            Ok(_) => panic!("`{url}` was accepted"),
            Err(error) => format!("{error} {error:?}"),
        }
    }

    #[tokio::test]
    async fn memory_urls_connect_without_any_feature() {
        for url in ["memory:", "memory://", "MEMORY:"] {
            assert_eq!(connect(url).await.map(|store| store.name()).ok(), Some("memory"));
        }
        assert!(connect_error("memory:/tmp/x").await.contains("takes no path"));
    }

    #[tokio::test]
    async fn whitespace_is_trimmed_and_quotation_marks_are_reported() {
        assert!(connect(" \tmemory:\r\n").await.is_ok());
        for url in ["\"memory:\"", "'redis://:hunter2@host'"] {
            let text = connect_error(url).await;
            assert!(text.contains("quotation mark") && !text.contains("hunter2"), "{text}");
        }
    }

    #[tokio::test]
    async fn an_unknown_url_gets_examples_and_is_not_echoed() {
        let text = connect_error("consul://user:hunter2@host:8500/0").await;
        assert!(
            text.contains("`consul:`") && text.contains("`redis://HOST:6379`") && text.len() < 400,
            "{text}"
        );
        for dsn in
            ["ann:hunter2@tcp(db:3306)/shop", "host=db user=ann password=hunter2", "ann:hunter2@db/shop"]
        {
            let text = connect_error(dsn).await;
            assert!(
                text.contains("`postgres://") && !text.contains("ann:") && !text.contains("hunter2"),
                "{text}"
            );
        }
        assert!(!text.contains("hunter2") && !text.contains("host"), "{text}");
        assert!(!connect_error("//user:hunter2@host").await.contains("user"));
        assert!(connect_error("locks.db").await.contains("has no scheme"));
        assert!(connect_error("").await.contains("has no scheme"));
    }

    #[cfg(all(feature = "_all-stores", feature = "mongodb-srv"))]
    #[test]
    fn third_party_urls_are_accepted_or_rejected_with_a_remedy() {
        let rows: Vec<Vec<_>> = include_str!("third_party_urls.txt")
            .lines()
            .filter(|row| !row.starts_with('#'))
            .map(|row| row.split('|').map(str::trim).collect())
            .collect();
        assert!(rows.len() > 20, "{rows:?}");
        for row in rows {
            let [_, url, expected] = row[..] else { panic!("{row:?}") };
            match validate_url(url.trim_matches('`')) {
                Ok(()) => assert!(expected.starts_with("works"), "{url} is read"),
                Err(error) => {
                    let text = error.to_string();
                    assert!(!expected.starts_with("works"), "{url}: {text}");
                    let has_phrases =
                        expected.split('`').skip(1).step_by(2).all(|words| text.contains(words));
                    assert!(
                        has_phrases && expected.contains('`') && !text.contains("secret"),
                        "{url}: {text}"
                    );
                }
            }
        }
    }

    #[tokio::test]
    async fn a_scheme_that_is_not_built_in_names_its_feature() {
        for (scheme, feature) in [
            ("etcd", "etcd"),
            ("etcds", "etcd-tls"),
            ("mongodb+srv", "mongodb-srv"),
            ("mariadb", "mysql"),
            ("postgresql", "postgres"),
            ("valkey", "redis"),
            ("rediss", "redis-tls"),
            ("valkeys", "redis-tls"),
            ("sqlite", "sqlite"),
            ("zookeepers", "zookeeper"),
        ] {
            let text = unknown_or_disabled_scheme_error(scheme).to_string();
            assert!(text.contains(&format!("`{scheme}:` needs the Cargo feature `{feature}`")), "{text}");
            if STORES.iter().any(|store| store.driver.is_none() && store.schemes.contains(&scheme)) {
                assert!(connect_error(&format!("{scheme}://host")).await.contains(&text), "{scheme}");
            }
        }
    }

    #[cfg(feature = "sqlite-system")]
    #[tokio::test]
    async fn invalid_sqlite_urls_get_a_helpful_error() {
        for (url, word) in [
            ("sqlite:", "names a file"),
            ("sqlite://", "names a file"),
            ("sqlite::memory:", "`memory:`"),
            ("sqlite:/nowhere/at/all/x.db", "/nowhere/at/all is not a directory"),
            ("sqlite::memory:?cache=shared", "`memory:`"),
            ("sqlite:x.db?sync=off", "busy_timeout="),
            ("sqlite:x.db?busy_timeout=soon", "busy_timeout="),
            ("sqlite:x%2.db", "percent-encoded"),
            ("sqlite:x#.db", "%23"),
        ] {
            let text = connect_error(url).await;
            assert!(text.contains(word), "{url}: {text}");
        }
    }

    #[cfg(feature = "sqlite-system")]
    #[tokio::test]
    async fn a_password_in_a_sqlite_url_is_not_shown() {
        for url in [
            "sqlite://user:hunter2@host/locks.db", "sqlite://hunter2@host",
            "sqlite://user:hunter2/x@host/locks.db", "sqlite://user:hunter2?mode=x@host",
        ] {
            let text = connect_error(url).await;
            assert!(text.contains("no user and no host") && !text.contains("hunter2"), "{text}");
        }
    }
}
