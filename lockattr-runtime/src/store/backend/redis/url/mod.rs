//! Reads the URLs of Redis servers and Sentinels.
//!
//! Invariant: errors repeat no part of a URL. The password may be anywhere in it.

mod hosts;

use redis::Client;

use super::connection::topology::endpoint::Endpoint;
use super::connection::transport::config::{Config, HOUR};
use crate::store::support::url::{check_user, leave_out, split, unknown};

/// The parameters that a URL may have after its `?`. The driver reads the last three, and only for a socket.
const PARAMETERS: &str = "`allow_eviction=true` or `=false`, `retention=` in hours, `replicas=` and their number, and for a \
     socket `db=`, `user=` and `pass=`";
const ONE: &str =
    "`redis://user:password@host:6379/0`, or `redis+unix:///run/redis.sock?db=0&user=name&pass=password`";
const SENTINEL: &str = "`redis+sentinel://user:password@host1:26379,host2:26379/mymaster/0`";
const CLUSTER: &str = "`redis+cluster://user:password@host1:6379,host2:6379`";

/// Parts of the names that other clients have for their own settings: time-outs, pools, attempts, texts.
const OF_CLIENTS: [&str; 10] = [
    "timeout", "pool", "conn", "retry", "retries", "keepalive", "healthcheck", "encoding", "decoderesponses",
    "clientname",
];

/// What other clients call their settings of TLS, and the values that ask for what `rediss:` does.
const OF_TLS: [(&str, &[&str]); 9] = [
    ("ssl", &["true"]),
    ("tls", &["true"]),
    ("ssl_cert_reqs", &["required", "cert_required"]),
    ("ssl_check_hostname", &["true"]),
    ("ssl_ca_certs", &[]),
    ("ssl_certfile", &[]),
    ("ssl_keyfile", &[]),
    ("skip_verify", &["false"]),
    ("verifyPeer", &["true", "full"]),
];

/// The parameters that are not options of the store.
#[derive(Default)]
struct Others<'a> {
    database: Option<&'a str>,
    /// `user=` or `pass=`.
    has_user: bool,
    primary: Option<&'a str>,
}

/// Whether URLs with this scheme, in lower case, belong to this store.
pub(crate) fn is_ours(scheme: &str) -> bool {
    let (server, _) = scheme.split_once(['+', '-']).unwrap_or((scheme, ""));
    matches!(server, "redis" | "rediss" | "valkey" | "valkeys" | "unix")
}

pub(super) fn read(url: &str, options: &mut Config) -> Result<Endpoint, String> {
    check_user(url)?;
    let url = &*leave_out(url, |name| OF_CLIENTS.iter().any(|word| name.contains(word)));
    let (scheme, rest) = url.split_once(':').unwrap_or_default();
    let scheme = scheme.to_ascii_lowercase();
    let (server, kind) = scheme.split_once(['+', '-']).unwrap_or((&scheme, ""));
    if matches!(server, "rediss" | "valkeys") && !cfg!(feature = "redis-tls-no-provider") {
        return Err(format!(
            "`{scheme}:` needs the Cargo feature `redis-tls` of lockattr, which this build does not have; add it to \
             the dependency's `features`"
        ));
    }
    let (place, fragment) = rest.split_once('#').unwrap_or((rest, ""));
    let (place, query) = split::at_query(place);
    let others = take(options, query, matches!(server, "rediss" | "valkeys"))?;
    match kind {
        "sentinel" => return hosts::watched(server, place, fragment, query, &others),
        "cluster" => return hosts::cluster(server, place, fragment, &others),
        _ => {}
    }
    let client = open(url, ONE)?;
    let settings = client.get_connection_info();
    if !matches!(settings.addr(), redis::ConnectionAddr::Unix(_)) {
        if others.has_user {
            // The driver ignores them, and would log in as somebody else.
            return Err("`user=` and `pass=` are for a socket; before a host they are written as in \
                        `redis://user:password@host:6379`"
                .to_owned());
        }
        check_database(others.database, settings.redis_settings().db())?;
    }
    Ok(Endpoint::new(&client))
}

fn open(url: &str, form: &str) -> Result<Client, String> {
    Client::open(url).map_err(|error| {
        let why = error.to_string();
        let why = why.split(" - ").next().unwrap_or_default();
        format!(
            "the URL of the Redis server cannot be used ({why}); it is written as in {form}, with `%` before the \
             hexadecimal code of each special character in a name or password. With several hosts it is {SENTINEL} or \
             {CLUSTER}"
        )
    })
}

fn take<'a>(options: &mut Config, query: &'a str, is_secure: bool) -> Result<Others<'a>, String> {
    let mut others = Others::default();
    for (name, value) in split::parameters(query) {
        match (name, value.unwrap_or_default()) {
            ("allow_eviction", "true") => options.allow_eviction = true,
            ("allow_eviction", "false") => options.allow_eviction = false,
            ("retention", hours) => {
                let hours = hours.parse::<u32>().ok().filter(|hours| (1..=7 * 24).contains(hours));
                let hours = hours.ok_or("`retention=` takes a number of hours, from 1 to 168")?;
                options.retention = HOUR * hours;
            }
            ("replicas", number) => {
                options.replicas =
                    number.parse().map_err(|_| "`replicas=` takes a number, as in `replicas=1`")?;
            }
            ("db", number) => others.database = Some(number),
            ("user" | "pass", _) => others.has_user = true,
            ("sentinelMasterId", name) => others.primary = Some(name),
            ("sentinel_username" | "sentinel_password" | "protocol", _) => {}
            ("master_name", _) => {
                return Err(format!("a URL with Sentinels is written as in {SENTINEL}"));
            }
            ("addr" | "node", _) => {
                return Err(format!(
                    "all hosts stand in front, as in {CLUSTER}, or with Sentinels {SENTINEL}"
                ));
            }
            (name, value) => match OF_TLS.iter().find(|(known, _)| *known == name) {
                Some((_, same)) if is_secure && same.contains(&&*value.to_ascii_lowercase()) => {}
                Some((name, _)) => {
                    return Err(format!(
                        "the URL's `{name}=` is not how a connection is protected here: `rediss:` encrypts it and \
                         checks the server's certificate, and `RedisStore::new` takes a client with other settings"
                    ));
                }
                None => return Err(unknown(PARAMETERS)),
            },
        }
    }
    Ok(others)
}

/// Refuses a `db=` that names another database than the one that is `used`. For a host the driver ignores it, and a
/// process that obeyed it would let a second holder in while older processes run.
fn check_database(named: Option<&str>, used: i64) -> Result<(), String> {
    match named.map(str::parse::<u16>) {
        None => Ok(()),
        Some(Ok(number)) if i64::from(number) == used => Ok(()),
        Some(Ok(number)) => Err(format!(
            "the database of a `redis:` URL is the number at its end, not `db=`: write `redis://host:6379/{number}`. Only \
             if processes lock with `db={number}` already, write `redis://host:6379/{used}` until none of them runs: \
             they have their locks in database {used}"
        )),
        Some(Err(_)) => {
            Err("the database of a `redis:` URL is the number at its end, as in `redis://host:6379/0`"
                .to_owned())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn named(url: &str) -> Result<Endpoint, String> {
        read(url, &mut Config::default())
    }

    #[test]
    fn urls_are_read() {
        let mut options = Config::default();
        let url = "redis://ann:p%40ss@host:7000/3?allow_eviction=true&retention=36&replicas=2";
        let place = read(url, &mut options).unwrap();
        assert_eq!((options.retention, options.replicas), (HOUR * 36, 2));
        let settings = place.settings().redis_settings();
        assert_eq!((settings.username(), settings.password()), (Some("ann"), Some("p@ss")));
        assert_eq!((settings.db(), options.allow_eviction), (3, true));
        let place = named("redis+unix:///run/x.sock?db=2&user=ann&pass=secret").unwrap();
        assert_eq!(place.to_string(), "/run/x.sock, database 2");
    }

    #[test]
    fn no_url_names_a_database_that_is_not_used() {
        let schemes: &[&str] =
            if cfg!(feature = "redis-tls-no-provider") { &["redis", "rediss"] } else { &["redis", "valkey"] };
        for scheme in schemes {
            let read = |rest: &str| {
                let place = named(&format!("{scheme}://:hunter2@host:6379{rest}"))?;
                Ok::<_, String>(place.settings().redis_settings().db())
            };
            for (same, database) in [("?db=0", 0), ("/?db=0", 0), ("/3?db=3", 3), ("/3", 3)] {
                assert_eq!(read(same), Ok(database), "{same}");
            }
            for (other, used, named) in [("?db=1", "6379/0`", "6379/1`"), ("/3?db=0", "6379/3`", "6379/0`")] {
                let why = read(other).unwrap_err();
                assert!(why.contains(used) && why.contains(named) && !why.contains("hunter2"), "{why}");
            }
            assert!(read("?db=one").unwrap_err().contains("number"));
        }
    }

    #[test]
    fn a_primary_is_named_in_each_way_that_is_in_use() {
        for (url, database) in [
            ("redis+sentinel://ann:p%40ss@a:26379,[::1]:7000/mymaster/3", 3),
            ("valkey+sentinel://ann:p%40ss@a,[::1]:7000/mymaster?db=3", 3),
            ("redis-sentinel://ann:p%40ss@a,[::1]:7000/3#mymaster", 3),
            ("redis-sentinel://ann:p%40ss@a,[::1]:7000?sentinelMasterId=mymaster", 0),
        ] {
            let place = named(url).unwrap();
            let settings = place.settings().redis_settings();
            assert_eq!((settings.username(), settings.password()), (Some("ann"), Some("p@ss")), "{url}");
            let text =
                format!("`mymaster`, the primary of the Sentinels a:26379 and ::1:7000, database {database}");
            assert_eq!(place.to_string(), text, "{url}");
        }
    }

    #[test]
    fn the_nodes_of_a_cluster_are_read() {
        for url in
            ["redis+cluster://ann:p%40ss@a:7000,b", "valkey-cluster://ann:p%40ss@a:7000,b/0?replicas=1"]
        {
            let place = named(url).unwrap();
            let settings = place.settings().redis_settings();
            assert_eq!((settings.username(), settings.password()), (Some("ann"), Some("p@ss")), "{url}");
            assert_eq!(place.to_string(), "a:7000 and b:6379", "{url}");
        }
        #[cfg(feature = "redis-tls-no-provider")]
        for (url, is_checked) in [("rediss+cluster://a,b", true), ("valkeys+cluster://a,b#insecure", false)] {
            let place = named(url).unwrap();
            let redis::ConnectionAddr::TcpTls { insecure, .. } = place.settings().addr() else {
                panic!("{url}")
            };
            assert_eq!(*insecure, !is_checked, "{url}");
        }
    }

    #[test]
    fn wrong_urls_are_explained_and_not_shown() {
        for url in [
            "redis://",
            "redis://:hunter2@host:port/0",
            "redis://:hunter2@host/zero",
            "redis://:hunter2@host:6379/0?allow_evicton=hunter2",
            "redis://:hunter2@host:6379/0?retention=0",
            "redis://:hunter2@host:6379/0?retention=7d",
            "redis://:hunter2@host:6379/0?replicas=all",
            "redis+unix:hunter2",
            "redis://hunter2@0.0.0.0",
            "redis://host:6379?user=ann&pass=hunter2",
            "redis://:hunter2@a:6379,b:6379",
            "redis://:hunter2@a:26379?master_name=mymaster",
            "redis+sentinel://:hunter2@a:26379,b:26379",
            "redis+sentinel://:hunter2@a:26379/mymaster/zero",
            "redis+sentinel://:hunter2@a:26379/mymaster/0?db=1",
            "redis+sentinel://:hunter2@a:26379,/mymaster",
            "redis+sentinel://a:26379/:hunter2@mymaster",
            "redis+cluster://:hunter2@a:6379/1",
            "redis+cluster://:hunter2@a:6379?addr=b:6379",
            "redis+cluster:",
            "redis+cluster://a:6379?user=ann&pass=hunter2",
            "redis+sentinel://a/mymaster?user=ann&pass=hunter2",
        ] {
            let Err(why) = named(url) else { panic!("{url} is accepted") };
            assert!(!why.contains("hunter2") && !why.contains("host:p"), "{why}");
            assert!(
                [
                    "redis://user:password@host:6379", "redis+sentinel://user", "redis+cluster://user",
                    "allow_eviction=", "from 1 to 168", "replicas=1"
                ]
                .iter()
                .any(|hint| why.contains(hint)),
                "{why}"
            );
        }
        assert_eq!(named("rediss://host").is_ok(), cfg!(feature = "redis-tls-no-provider"));
        assert_eq!(named("rediss+sentinel://host/mymaster").is_ok(), cfg!(feature = "redis-tls-no-provider"));
    }
}
