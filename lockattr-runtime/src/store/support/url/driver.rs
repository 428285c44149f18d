//! What a driver reads of a URL, and what other programs' parameters mean to it.

use super::{name_of, plain, split, tell_ignored};

/// A driver and its parameters.
pub(crate) struct Driver {
    /// The names that it reads as they are written here. One that ends in `[` stands for all that begin so.
    pub(crate) reads: &'static [&'static str],
    /// Its name for the mode of TLS, and the modes that it has.
    pub(crate) mode: (&'static str, &'static [&'static str]),
    /// Its names for other parameters of TLS, by their plain names.
    pub(crate) tls: &'static [(&'static str, &'static str)],
    pub(crate) others: &'static [Other],
}

/// Parameters that change what a connection promises, and that the driver does not read.
pub(crate) struct Other {
    /// Their plain names.
    pub(crate) names: &'static [&'static str],
    /// The values that promise nothing more.
    pub(crate) harmless: &'static [&'static str],
    /// The first mode of TLS that promises as much.
    pub(crate) implied_by: &'static str,
    /// What to write instead, after "the URL's `name=` ".
    pub(crate) advice: &'static str,
}

/// The URL up to its `?`, and the parameters that the driver reads, under the driver's names. One that changes what the
/// connection promises is never left out: it is read, or refused. The others are left out with a warning.
pub(crate) fn read_by<'a>(driver: &Driver, url: &'a str) -> Result<(&'a str, Vec<String>), String> {
    let Some((place, rest)) = url.split_once('?') else { return Ok((url, Vec::new())) };
    let query = rest.split('#').next().unwrap_or_default();
    let pairs = || split::pairs(query);
    let (mode, modes) = driver.mode;
    let asked = pairs().rfind(|(name, _)| plain(name) == plain(mode));
    let asked = asked.map(|(_, mode)| mode.to_ascii_lowercase()).unwrap_or_default();
    let (mut read, mut ignored) = (Vec::new(), Vec::new());
    let rank = |mode: &str| modes.iter().position(|known| *known == mode);
    for (name, value) in pairs() {
        let (name, plain_name) = (name_of(name), plain(name));
        if plain_name == plain(mode) {
            if !modes.contains(&&*value.to_ascii_lowercase()) {
                return Err(format!("the URL's `{name}=` takes {}", modes.join(", ")));
            }
            read.push(format!("{mode}={value}"));
        } else if let Some((_, own)) = driver.tls.iter().find(|(known, _)| *known == plain_name) {
            read.push(format!("{own}={value}"));
        } else if driver
            .reads
            .iter()
            .any(|known| *known == name || known.ends_with('[') && name.starts_with(known))
        {
            read.push(format!("{name}={value}"));
        } else if let Some(other) = driver.others.iter().find(|other| other.names.contains(&&*plain_name)) {
            let is_implied = rank(other.implied_by).is_some_and(|least| rank(&asked) >= Some(least));
            if !is_implied && !other.harmless.contains(&&*value.to_ascii_lowercase()) {
                return Err(format!("the URL's `{name}=` {}", other.advice));
            }
        } else if plain_name.contains("ssl") || plain_name.contains("tls") {
            return Err(format!(
                "after its `?` the URL has a parameter for TLS that the store does not know; it takes `{mode}=` with {}",
                modes.join(", ")
            ));
        } else {
            ignored.push(name);
        }
    }
    tell_ignored(rest, ignored.iter().map(String::as_str));
    Ok((place, read))
}

/// The URL before its host, and after it, if it has a user and no host, as in `postgres://user:password@/database`.
/// Fails if it names several hosts.
pub(crate) fn host_is_missing(url: &str) -> Result<Option<(&str, &str)>, String> {
    let Some(begin) = url.find("://").map(|at| at + 3) else { return Ok(None) };
    let end = url[begin..].find(['/', '?', '#']).map_or(url.len(), |at| begin + at);
    let host = url[begin..end].rsplit('@').next().unwrap_or_default();
    let (_, query) = split::at_query(&url[end..]);
    let mut hosts = split::pairs(query).filter(|(name, _)| name.starts_with("host"));
    if host.contains(',')
        || hosts.any(|(_, host)| host.contains(',') || host.to_ascii_lowercase().contains("%2c"))
    {
        return Err(
            "the URL names several hosts, and the locks are on one server; name the primary alone, or an address that \
             always leads to it"
                .to_owned(),
        );
    }
    Ok(url[..end].ends_with('@').then(|| (&url[..end], &url[end..])))
}

#[cfg(test)]
mod tests {
    use super::*;

    const DRIVER: Driver = Driver {
        reads: &["host", "options["],
        mode: ("ssl-mode", &["off", "safe"]),
        tls: &[("sslca", "ca")],
        others: &[Other {
            names: &["bind"],
            harmless: &["no"],
            implied_by: "safe",
            advice: "is written `x`",
        }],
    };

    #[test]
    fn what_protects_the_connection_is_read_or_refused() {
        for (url, read) in [
            ("x://y", ""),
            ("x://y?a=b&c=d", ""),
            ("x://y?host=z&options[a]=b&Host=c", "host=z&options[a]=b"),
            ("x://y?h%6Fst=z&options%5Ba%5D=b", "host=z&options[a]=b"),
            ("x://y?sslMode=SAFE&ssl_ca=f", "ssl-mode=SAFE&ca=f"),
            ("x://y?bind=no", ""),
            ("x://y?bind=yes&ssl-mode=safe", "ssl-mode=safe"),
        ] {
            let (place, parameters) = read_by(&DRIVER, url).unwrap();
            assert_eq!((place, &*parameters.join("&")), ("x://y", read), "{url}");
        }
        for (url, word) in [
            ("x://y?sslmode=hunter2", "`sslmode=` takes off, safe"),
            ("x://y?Bind=hunter2", "`Bind=` is written `x`"),
            ("x://y?bind=yes&ssl-mode=off", "is written `x`"),
            ("x://y?useTLS=hunter2", "`ssl-mode=`"),
        ] {
            let why = read_by(&DRIVER, url).unwrap_err();
            assert!(why.contains(word) && !why.contains("hunter2"), "{url}: {why}");
        }
    }

    #[test]
    fn a_url_has_at_most_one_host() {
        for url in ["x:y", "x://h", "x://u:p,q@h/d?a=b,c", "x:///d?host=/s"] {
            assert_eq!(host_is_missing(url), Ok(None), "{url}");
        }
        assert_eq!(host_is_missing("x://u:p@/d?host=/s"), Ok(Some(("x://u:p@", "/d?host=/s"))));
        for url in ["x://a:1,b:2/d", "x://u:p@a,b", "x:///d?host=a,b", "x:///d?hostaddr=1%2C2"] {
            assert!(host_is_missing(url).is_err_and(|why| why.contains("several hosts")), "{url}");
        }
    }
}
