//! Parses a `zookeeper:` URL.

use zookeeper_client::{Client, Connector};

use super::options::ZooKeeperOptions;
use crate::store::support::url::{Address, unknown};

const PORT: &str = "2181";

impl ZooKeeperOptions {
    /// The servers, the node below which all is, and how to connect.
    pub(crate) fn read(self, url: &str) -> Result<(Vec<String>, String, Connector), String> {
        let address = Address::read(url, PORT).ok_or(
            "invalid ZooKeeper URL; expected `zookeeper://user:password@host1:2181,host2:2181/root`, with \
             each special character in the credentials percent-encoded",
        )?;
        if !address.parameters.is_empty() {
            return Err(unknown(
                "none; all servers stand before the `?`, as in `zookeeper://host1:2181,host2:2181`",
            ));
        }
        let is_secure = url.get(..11).is_some_and(|scheme| scheme.eq_ignore_ascii_case("zookeepers:"));
        if is_secure && self.connector.is_none() {
            return Err("`zookeepers:` needs the driver's own feature `tls`, and the certificates in \
                        `ZooKeeperOptions::connector`"
                .to_owned());
        }
        let mut connector = self.connector.unwrap_or_else(Client::connector);
        if let Some((name, password)) = &address.user {
            connector = connector.with_auth("digest", format!("{name}:{password}").as_bytes());
        }
        let hosts = address.hosts.into_iter();
        let hosts = hosts.map(|host| if is_secure { format!("tcp+tls://{host}") } else { host }).collect();
        Ok((hosts, address.directory.unwrap_or(self.root), connector))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::backend::zookeeper::ZooKeeperStore;

    #[test]
    fn urls_are_read() {
        let options = ZooKeeperOptions::new().connector(Client::connector());
        let read = |url| options.clone().read(url).map(|(hosts, root, _)| (hosts.join(","), root)).unwrap();
        let (hosts, root) = read("zookeeper://ann:p%40ss@one,two:7/app/locks");
        assert_eq!((&*hosts, &*root), ("one:2181,two:7", "app/locks"));
        assert_eq!(read("ZooKeepers://one"), ("tcp+tls://one:2181".to_owned(), "/lockattr".to_owned()));
    }

    #[tokio::test]
    async fn wrong_urls_are_explained_and_not_shown() {
        for (url, word) in [
            ("zookeeper://", "zookeeper://user:password@"),
            ("zookeeper://hunter2@host", "special character"),
            ("zookeeper://ann:hunt@er2:hunter2@", "special character"),
            ("zookeeper://ann:hunter2@one?timeout=hunter2", "after the URL's `?`"),
            ("zookeeper://ann:hunter2@one/a/../b", "`..`"),
            ("zookeeper://ann:hunter2@one/zookeeper", "another root"),
            ("zookeepers://ann:hunter2@one", "ZooKeeperOptions::connector"),
        ] {
            let why = ZooKeeperStore::connect(url).await.unwrap_err();
            let why = format!("{why} {why:?}");
            assert!(why.contains(word) && !why.contains("hunter2"), "{url}: {why}");
        }
    }
}
