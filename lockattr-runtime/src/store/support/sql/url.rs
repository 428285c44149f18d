//! Rewrites other clients' URL parameters into those that sqlx reads.

use std::iter::repeat;

use super::tls::{self, Mode, Resolved};
use crate::store::support::url::{decoded, name_of, plain, split, tell_ignored};

/// Describes the URL parameters of an sqlx driver.
pub(crate) struct Driver {
    /// The names that the driver reads, spelled exactly. One that ends in `[` is a prefix.
    pub(crate) reads: &'static [&'static str],
    /// The driver's name for each [`SslMode`].
    pub(crate) modes: [&'static str; 6],
    /// The environment variable from which the driver reads a private key's path.
    pub(crate) key_variable: Option<&'static str>,
    pub(crate) others: &'static [Other],
}

/// Parameters that request a guarantee about the connection, but that the driver does not read.
pub(crate) struct Other {
    /// Their normalized names.
    pub(crate) names: &'static [&'static str],
    /// The values that request no extra guarantee.
    pub(crate) harmless: &'static [&'static str],
    /// The lowest mode that gives the same guarantee.
    pub(crate) implied_by: Option<Mode>,
    /// The error's advice, which follows "the URL's `name=` ".
    pub(crate) advice: &'static str,
}

const KEY_STORES: Other = Other {
    names: &["sslidentity", "sslpassword"],
    harmless: &[],
    implied_by: None,
    advice: "is not supported; pass unencrypted PEM files as `cert=` and `key=`",
};

/// A URL with only the parameters that sqlx reads.
pub(crate) struct Rewritten {
    pub(crate) url: String,
    pub(crate) tls: Resolved,
}

/// Applies or rejects each security parameter, and drops other unknown parameters with a warning.
pub(crate) fn rewrite(driver: &Driver, url: &str) -> Result<Rewritten, String> {
    // sqlx drops what follows a `#`, and psql does not. Honouring a `host=` there would move existing locks to another
    // server, so only the security parameters are applied.
    let (visible, fragment) = url.split_once('#').unwrap_or((url, ""));
    let hidden = split::pairs(fragment.split_once(['?', '&']).unwrap_or_default().1);
    let (base, rest) = (split::at_query(visible).0, split::at_query(url).1);
    let (mut read, mut ignored, mut unsupported) = (Vec::new(), Vec::new(), Vec::new());
    let mut tls = tls::Parameters::default();
    for ((name, raw), is_visible) in pairs(visible).zip(repeat(true)).chain(hidden.zip(repeat(false))) {
        let (name, normalized) = (name_of(name), plain(name));
        let value = decoded(raw).unwrap_or_default().to_ascii_lowercase();
        if tls.take((&name, raw), &normalized, &value)? {
            continue;
        }
        let mut others = driver.others.iter().chain([&KEY_STORES]);
        if driver.reads.iter().any(|known| *known == name || known.ends_with('[') && name.starts_with(known))
        {
            if is_visible {
                read.push(format!("{name}={raw}"));
            } else {
                ignored.push(name);
            }
        } else if let Some(other) = others.find(|other| other.names.contains(&&*normalized)) {
            if !other.harmless.contains(&&*value) {
                unsupported.push((name, other));
            }
        } else if normalized.contains("ssl") || normalized.contains("tls") {
            let name = split::quote(rest, &name);
            return Err(format!(
                "unknown TLS parameter{name} in the URL; use `sslmode=`, `ca=`, `cert=` and `key=`"
            ));
        } else {
            ignored.push(name);
        }
    }
    let tls = tls.resolve(driver.key_variable.and_then(std::env::var_os).is_some())?;
    for (name, other) in unsupported {
        if other.implied_by.is_none() || tls.mode < other.implied_by {
            return Err(format!("the URL's `{name}=` {}", other.advice));
        }
    }
    tell_ignored(rest, ignored.iter().map(String::as_str));
    let files = [("ca", &tls.files.ca), ("cert", &tls.files.cert), ("key", &tls.files.key)];
    read.extend(tls.mode.map(|mode| format!("ssl-mode={}", driver.modes[mode as usize])));
    read.extend(files.iter().filter_map(|(name, path)| Some(format!("ssl-{name}={}", path.as_ref()?))));
    Ok(Rewritten { url: format!("{base}?{}", read.join("&")), tls })
}

/// The parameters of `url`, undecoded.
pub(crate) fn pairs(url: &str) -> impl DoubleEndedIterator<Item = (&str, &str)> {
    split::pairs(split::at_query(url).1.split('#').next().unwrap_or_default())
}

/// Splits `url` into the scheme with the login, the hosts, and the rest.
pub(crate) fn around_hosts(url: &str) -> (&str, &str, &str) {
    let Some(begin) = url.find("://").map(|at| at + 3) else { return ("", "", url) };
    let end = url[begin..].find(['/', '?', '#']).map_or(url.len(), |at| begin + at);
    let begin = url[begin..end].rfind('@').map_or(begin, |at| begin + at + 1);
    (&url[..begin], &url[begin..end], &url[end..])
}

#[cfg(test)]
mod tests {
    use super::*;

    const DRIVER: Driver = Driver {
        reads: &["host", "options["],
        modes: ["off", "allow", "prefer", "on", "ca", "full"],
        key_variable: None,
        others: &[Other {
            names: &["bind"],
            harmless: &["no"],
            implied_by: Some(Mode::VerifyFull),
            advice: "is bad",
        }],
    };

    #[test]
    fn other_clients_parameters_are_translated() {
        for (query, expected) in [
            ("a=b&bind=no&useSSL=false&tls=preferred&channel_binding=prefer", ""),
            ("h%6Fst=z&options%5Ba%5D=b&Host=c", "host=z&options[a]=b"),
            ("bind=yes&sslMode=VERIFY_IDENTITY", "ssl-mode=full"),
            ("ssl=true", "ssl-mode=full"),
            ("tls=custom&sslmode=prefer", "ssl-mode=full"),
            ("ssl=true&sslmode=require", "ssl-mode=on"),
            ("ssl=require", "ssl-mode=on"),
            (r#"ssl={"rejectUnauthorized":true}"#, "ssl-mode=full"),
            (r#"sslmode=require&ssl={"rejectUnauthorized":true}"#, "ssl-mode=full"),
            ("ssl=%7B%22rejectUnauthorized%22:false%7D", "ssl-mode=on"),
            ("useSSL=true&verifyServerCertificate=false", "ssl-mode=on"),
            ("ssl=true&sslfactory=org.postgresql.ssl.NonValidatingFactory", "ssl-mode=on"),
            ("sslmode=verify-full&insecure=true&tls=skip-verify", "ssl-mode=full"),
            ("sslmode=no-verify&channel_binding=require", "ssl-mode=full"),
            ("bind=yes&channel_binding=require", "ssl-mode=full"),
            ("ssl=off", ""),
            ("host=a#1&sslmode=verify-full&host=b", "host=a&ssl-mode=full"),
            ("sslmode=require#comment", "ssl-mode=on"),
            ("sslmode=disable&ssl-ca=system", "ssl-mode=full"),
            ("ca=a&insecure=true", "ssl-mode=on"),
            ("sslca=a", "ssl-ca=a"),
            ("sslca=a&sslverify=true", "ssl-mode=full&ssl-ca=a"),
            ("sslcert=a", "ssl-mode=full&ssl-ca=a"),
            ("sslcert=a&sslkey=b", "ssl-cert=a&ssl-key=b"),
            ("ca=A%20b&cert=c", "ssl-mode=full&ssl-ca=A%20b&ssl-cert=c&ssl-key=c"),
        ] {
            let url = rewrite(&DRIVER, &format!("x://y?{query}")).unwrap().url;
            assert_eq!(url, format!("x://y?{expected}"), "{query}");
        }
    }

    #[test]
    fn a_rejection_names_the_parameter_and_hides_its_value() {
        for (query, words) in [
            ("sslmode=hunter2", "`sslmode=` takes"),
            ("Bind=hunter2&sslmode=require", "`Bind=` is bad"),
            ("useTLS=hunter2", "`useTLS=`"),
            ("sslidentity=hunter2", "`sslidentity=`"),
            ("ssl=true&sslmode=disable", "`ssl=` requires TLS"),
            ("password=a&hunter2ssl=b", "unknown TLS parameter"),
        ] {
            let why = rewrite(&DRIVER, &format!("x://y?{query}")).err().unwrap();
            assert!(why.contains(words) && !why.contains("hunter2"), "{query}: {why}");
        }
    }
}
