//! URLs with several hosts: Sentinels, or nodes of a cluster.

use super::parameters::QueryParameters;
use super::{CLUSTER_URL_EXAMPLE, SENTINEL_URL_EXAMPLE, client_from_url};
use crate::store::backend::redis::connection::topology::endpoint::Endpoint;
use crate::store::backend::redis::connection::topology::sentinel::Sentinels;
use crate::store::backend::redis::connection::transport::config::Config;
use crate::store::support::url::{is_alphanumeric_or, split};

/// Parses a Sentinel URL. The primary's name follows the hosts or, as in other clients' URLs, is in the query or
/// fragment.
pub(super) fn parse_sentinel(
    server: &str,
    location: &str,
    fragment: &str,
    others: &QueryParameters,
    config: &Config,
) -> Result<Endpoint, String> {
    let form = || format!("invalid Sentinel URL; use {SENTINEL_URL_EXAMPLE}");
    let (login, mut hosts, path) =
        split::into_login_hosts_and_path(location.strip_prefix("//").ok_or_else(form)?);

    let given = others.primary_name.as_deref().or(Some(fragment).filter(|name| !name.is_empty()));
    let parts: Vec<_> = given.into_iter().chain(path.split('/').filter(|part| !part.is_empty())).collect();
    let (name, database) = match parts[..] {
        [name] => (name, others.database.as_deref().unwrap_or("0")),
        [name, database] if others.database.as_ref().is_none_or(|other| other == database) => {
            (name, database)
        }
        _ => return Err(form()),
    };
    let database: i64 = if database.is_empty() { 0 } else { database.parse().map_err(|_| form())? };

    // Sentinel allows only letters, digits, `.`, `-` and `_` in a primary's name.
    if !is_alphanumeric_or(name, b".-_") {
        return Err(form());
    }

    let open_host = |login: &str, host: &str, database, from_query| {
        // In a bracketed IPv6 address, only what follows the brackets is a port.
        let has_port =
            host.rsplit_once(':').is_some_and(|(_, port)| port.bytes().all(|byte| byte.is_ascii_digit()));
        let port = if has_port { "" } else { ":26379" };
        client_from_url(
            &format!("{server}://{login}{host}{port}/{database}"),
            SENTINEL_URL_EXAMPLE,
            from_query,
            &others.tls,
        )
    };

    // In a go-redis URL, the credentials before the host are the Sentinels'.
    let (login, sentinel_login) = if others.has_master_name { ("", login) } else { (login, "") };
    let sentinels = hosts.clone().chain(others.extra_hosts.iter().map(String::as_str));
    let sentinels = sentinels.map(|host| open_host(sentinel_login, host, 0, &others.sentinel_login));
    let sentinels = Sentinels::new(name.to_owned(), sentinels.collect::<Result<_, _>>()?, config);
    Ok(Endpoint::sentinel(
        &open_host(login, hosts.next().unwrap_or_default(), database, &others.login)?,
        sentinels,
    ))
}

/// Parses a cluster URL, which lists the seed nodes from which the store discovers the others.
pub(super) fn parse_cluster(
    server: &str,
    location: &str,
    fragment: &str,
    others: &QueryParameters,
) -> Result<Endpoint, String> {
    let form = || format!("invalid Redis Cluster URL; use {CLUSTER_URL_EXAMPLE}, without a database number");
    let (login, hosts, path) =
        split::into_login_hosts_and_path(location.strip_prefix("//").ok_or_else(form)?);
    if !matches!(path, "" | "0") {
        return Err(form());
    }
    // The driver rejects an empty fragment.
    let fragment = if fragment.is_empty() { String::new() } else { format!("#{fragment}") };
    let hosts = hosts.chain(others.extra_hosts.iter().map(String::as_str));
    let nodes = hosts.map(|host| {
        client_from_url(
            &format!("{server}://{login}{host}/{fragment}"),
            CLUSTER_URL_EXAMPLE,
            &others.login,
            &others.tls,
        )
    });
    let nodes = nodes.collect::<Result<Vec<_>, _>>()?;
    let (node, others) = nodes.split_first().ok_or_else(form)?;
    Ok(Endpoint::cluster(node, others))
}
