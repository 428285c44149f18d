//! The driver's timeout for a host includes its DNS lookup, and all of its addresses.

use std::net::SocketAddr;

use tokio::task::JoinSet;

use crate::store::support::dns;

/// Returns `hosts` as a list of addresses, if a slow lookup or a dead address may defeat their names. TLS needs the names.
pub(super) async fn fallback_addresses(hosts: &str) -> Option<String> {
    let mut lookups = JoinSet::new();
    for host in hosts.split(',') {
        let (name, port) = host.rsplit_once(':').filter(|_| !host.contains("://"))?;
        let (name, port) = (name.to_owned(), port.parse::<u16>().ok()?);
        lookups.spawn(async move { dns::resolve(&name).await.map(|answer| (answer, port)) });
    }
    let (mut addresses, mut may_help) = (Vec::new(), false);
    for (answer, port) in lookups.join_all().await.into_iter().flatten() {
        may_help |= answer.addresses.len() > 1 || !answer.delay.is_zero();
        addresses
            .extend(answer.addresses.iter().map(|address| SocketAddr::new(address.ip(), port).to_string()));
    }
    may_help.then(|| addresses.join(","))
}
