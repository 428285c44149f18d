//! URLs with several hosts: Sentinels, or nodes of a cluster.

use redis::Client;

use super::{CLUSTER, Others, SENTINEL, open};
use crate::store::backend::redis::connection::topology::endpoint::Endpoint;
use crate::store::backend::redis::connection::topology::sentinel::Sentinels;
use crate::store::support::url::split;

/// Reads the URL of a primary that Sentinels watch. Its name follows the hosts, or comes at the end, as others write it.
pub(super) fn watched(
    server: &str,
    place: &str,
    fragment: &str,
    query: &str,
    others: &Others<'_>,
) -> Result<Endpoint, String> {
    let form = || format!("a URL with Sentinels is written as in {SENTINEL}");
    let place = place.strip_prefix("//").filter(|_| !others.has_user).ok_or_else(form)?;
    let (login, mut hosts, path) = split::hosts(place);
    let given = others.primary.or(Some(fragment).filter(|name| !name.is_empty()));
    let parts: Vec<_> = given.into_iter().chain(path.split('/').filter(|part| !part.is_empty())).collect();
    let (name, database) = match parts[..] {
        [name] => (name, others.database.unwrap_or("0")),
        [name, database] if others.database.is_none_or(|other| other == database) => (name, database),
        _ => return Err(form()),
    };
    // Sentinel allows no other characters.
    if !name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte)) {
        return Err(form());
    }
    let of = |login: &str, host: &str, database| {
        // Of an address in brackets only what follows them is a port.
        let has_port =
            host.rsplit_once(':').is_some_and(|(_, port)| port.bytes().all(|byte| byte.is_ascii_digit()));
        let port = if has_port { "" } else { ":26379" };
        open(&format!("{server}://{login}{host}{port}/{database}"), SENTINEL)
    };
    // The driver decodes these two as it does for a socket.
    let query = redis::parse_redis_url(&format!("redis://host?{query}")).ok_or_else(form)?;
    let own = |name| {
        // An empty one comes from a variable that is not set.
        let mut given = query.query_pairs().filter(|(_, value)| !value.is_empty());
        given.find(|(known, _)| known == name).map(|(_, value)| value)
    };
    let (user, password) = (own("sentinel_username"), own("sentinel_password"));
    let mut clients = Vec::new();
    for host in hosts.clone() {
        let info = of("", host, "0")?.get_connection_info().clone();
        let mut settings = info.redis_settings().clone().set_skip_set_lib_name();
        if let Some(user) = &user {
            settings = settings.set_username(user);
        }
        if let Some(password) = &password {
            settings = settings.set_password(password);
        }
        clients.push(Client::open(info.set_redis_settings(settings)).map_err(|_| form())?);
    }
    let client = of(login, hosts.next().unwrap_or_default(), database)?;
    Ok(Endpoint::watched(&client, Sentinels::new(name.to_owned(), clients)))
}

/// Reads the URL of a cluster: some of its nodes, from which the store learns of the others.
pub(super) fn cluster(
    server: &str,
    place: &str,
    fragment: &str,
    others: &Others<'_>,
) -> Result<Endpoint, String> {
    let form = || format!("a URL of a Redis Cluster is written as in {CLUSTER}; it has one database, 0");
    let place = place.strip_prefix("//").filter(|_| !others.has_user).ok_or_else(form)?;
    let (login, hosts, path) = split::hosts(place);
    if !matches!(path, "" | "0") {
        return Err(form());
    }
    // The driver refuses an empty one.
    let fragment = if fragment.is_empty() { String::new() } else { format!("#{fragment}") };
    let nodes = hosts.map(|host| open(&format!("{server}://{login}{host}/{fragment}"), CLUSTER));
    let nodes = nodes.collect::<Result<Vec<_>, _>>()?;
    let (node, others) = nodes.split_first().ok_or_else(form)?;
    Ok(Endpoint::cluster(node, others))
}
