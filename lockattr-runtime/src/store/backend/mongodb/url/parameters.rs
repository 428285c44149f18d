//! Translates the URL parameters of other MongoDB drivers. This driver rejects any that it does not know.

use mongodb::options::ConnectionString;

use crate::store::support::tls::{Tls, parse_flag};
use crate::store::support::url::{normalize_name, split, warn_ignored};

/// Parameters that affect neither where locks are stored nor how they are protected.
const IGNORED: &[&str] = &[
    "autoreconnect", "compressors", "connect", "family", "ipv6", "keepalive", "maxlifetimems", "poolsize",
    "safe", "serverselectiontryonce", "slaveok", "socketcheckintervalms", "streamtype", "timeoutms",
    "tzaware", "usecreateindex", "usefindandmodify", "usenewurlparser", "useunifiedtopology",
    "uuidrepresentation", "waitqueuemultiple", "wtimeout", "zlibcompressionlevel",
];
/// Parameters that the driver parses but does not implement.
const UNIMPLEMENTED: [&str; 2] = ["sockettimeoutms", "waitqueuetimeoutms"];

/// Returns the URL with only parameters that the driver accepts. Values stay percent-encoded.
pub(super) fn translate(url: &str) -> Result<String, String> {
    let (base, query) = split::at_query(url);
    let (mut kept, mut ignored, mut tls) = (Vec::new(), Vec::new(), Tls::default());
    for (name, value) in split::parameters(query) {
        let (key, value) = (normalize_name(name), value.unwrap_or_default());
        let unsupported = || {
            format!(
                "{} is not supported by the MongoDB driver, or has an invalid value; correct or remove it, \
                 and percent-encode each special character in the credentials",
                split::describe_parameter(query, name)
            )
        };
        let lowercase = value.to_ascii_lowercase();
        match &*key {
            "authmechanism" if lowercase == "default" => {}
            // These are only valid in combination with others.
            "authmechanismproperties"
            | "maxstalenessseconds"
            | "readpreferencetags"
            | "srvmaxhosts"
            | "srvservicename" => kept.push(format!("{key}={value}")),
            _ if !UNIMPLEMENTED.contains(&&*key) && driver_accepts(&key, value) => {
                kept.push(format!("{key}={value}"));
            }
            // This may be the end of a password. If it were dropped, the password's start would be parsed as a port.
            _ if value.contains('@') => return Err(unsupported()),
            "connect" if lowercase == "direct" => kept.push("directconnection=true".to_owned()),
            key if IGNORED.contains(&key) || UNIMPLEMENTED.contains(&key) || key.starts_with("3t.") => {
                ignored.push(name);
            }
            // Python writes `True`.
            _ if driver_accepts(&key, &lowercase) => kept.push(format!("{key}={lowercase}")),
            // Ignoring these only makes verification stricter.
            "tlsallowinvalidhostnames" | "sslinvalidhostnameallowed" => {
                ignored.push(name);
                if !split::parameters(query).any(|(name, _)| matches!(&*normalize_name(name), "tls" | "ssl"))
                {
                    kept.push("tls=true".to_owned());
                }
            }
            "sslvalidate" => kept.push(format!("tlsinsecure={}", !parse_flag(name, value)?)),
            "sslpemkeyfile" | "sslclientcertificatekeyfile" => {
                kept.push(format!("tlscertificatekeyfile={value}"));
            }
            "sslcertificateauthorityfile" => kept.push(format!("tlscafile={value}")),
            _ if tls.apply_parameter(name, value)? => {}
            _ => return Err(unsupported()),
        }
    }
    if tls.key.is_some() && tls.key != tls.cert {
        return Err(
            "the MongoDB driver does not support a separate `key=`; concatenate the client certificate \
                    and its key, and pass that file as `tlsCertificateKeyFile=`"
                .to_owned(),
        );
    }
    kept.extend(tls.ca.map(|path| format!("tlscafile={path}")));
    kept.extend(tls.cert.map(|path| format!("tlscertificatekeyfile={path}")));
    kept.extend(tls.verify.map(|verify| format!("tlsinsecure={}", !verify)));
    warn_ignored(query, ignored.into_iter());
    Ok(if kept.is_empty() { base.to_owned() } else { format!("{base}?{}", kept.join("&")) })
}

/// Lets the driver decide, since the result depends on its version and features. Parsing does not connect.
fn driver_accepts(key: &str, value: &str) -> bool {
    // Some parameters are only valid together with others.
    let context = match key {
        "authmechanism" => return value.parse::<mongodb::options::AuthMechanism>().is_ok(),
        "proxyport" => "&proxyhost=h",
        "proxyusername" => "&proxyhost=h&proxypassword=p",
        "proxypassword" => "&proxyhost=h&proxyusername=u",
        _ => "",
    };
    // The key is decoded, and must not turn into several parameters.
    key.bytes().all(|byte| byte.is_ascii_alphanumeric())
        && ConnectionString::parse(format!("mongodb://u:p@localhost/?{key}={value}{context}")).is_ok()
}
