//! Translates the URL parameters of other MongoDB drivers. This driver rejects any that it does not know.

use mongodb::options::ConnectionString;

use crate::store::support::tls::{TlsUrlSettings, parse_flag};
use crate::store::support::url::{lowercase_name_without_separators, split, warn_about_ignored_parameters};

/// Parameters of other drivers that are ignored, because they affect neither where locks are stored nor how they are
/// protected.
const IGNORED_PARAMETERS: &[&str] = &[
    "autoreconnect", "compressors", "connect", "family", "ipv6", "keepalive", "maxlifetimems", "poolsize",
    "safe", "serverselectiontryonce", "slaveok", "socketcheckintervalms", "streamtype", "timeoutms",
    "tzaware", "usecreateindex", "usefindandmodify", "usenewurlparser", "useunifiedtopology",
    "uuidrepresentation", "waitqueuemultiple", "wtimeout", "zlibcompressionlevel",
];
/// Parameters that the driver parses but does not implement.
const UNIMPLEMENTED_PARAMETERS: [&str; 2] = ["sockettimeoutms", "waitqueuetimeoutms"];

/// Returns the URL with only parameters that the driver accepts. Values stay percent-encoded.
pub(super) fn translate_url_for_driver(url: &str) -> Result<String, String> {
    let (base, query) = split::at_query(url);
    let (mut kept, mut ignored, mut tls) = (Vec::new(), Vec::new(), TlsUrlSettings::default());
    for (name, value) in split::parameters(query) {
        let (key, value) = (lowercase_name_without_separators(name), value.unwrap_or_default());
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
            // The driver accepts these parameters only together with others, so `driver_accepts` cannot test them
            // alone.
            "authmechanismproperties"
            | "maxstalenessseconds"
            | "readpreferencetags"
            | "srvmaxhosts"
            | "srvservicename" => kept.push(format!("{key}={value}")),
            _ if !UNIMPLEMENTED_PARAMETERS.contains(&&*key) && driver_accepts(&key, value) => {
                kept.push(format!("{key}={value}"));
            }
            // A value with `@` may really be the end of a password that contains an unencoded `?`. If the parameter
            // were dropped, the start of the password would be parsed as a port.
            _ if value.contains('@') => return Err(unsupported()),
            "connect" if lowercase == "direct" => kept.push("directconnection=true".to_owned()),
            key if IGNORED_PARAMETERS.contains(&key)
                || UNIMPLEMENTED_PARAMETERS.contains(&key)
                || key.starts_with("3t.") =>
            {
                ignored.push(name);
            }
            // Try the value in lowercase, because URLs written for Python have `True` and `False`.
            _ if driver_accepts(&key, &lowercase) => kept.push(format!("{key}={lowercase}")),
            // These parameters turn off the host name check, so ignoring them only makes verification stricter.
            "tlsallowinvalidhostnames" | "sslinvalidhostnameallowed" => {
                ignored.push(name);
                if !split::parameters(query)
                    .any(|(name, _)| matches!(&*lowercase_name_without_separators(name), "tls" | "ssl"))
                {
                    kept.push("tls=true".to_owned());
                }
            }
            "sslvalidate" => kept.push(format!("tlsinsecure={}", !parse_flag(name, value)?)),
            "sslpemkeyfile" | "sslclientcertificatekeyfile" => {
                kept.push(format!("tlscertificatekeyfile={value}"));
            }
            "sslcertificateauthorityfile" => kept.push(format!("tlscafile={value}")),
            _ if tls.apply_if_tls_parameter(name, value)? => {}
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

    warn_about_ignored_parameters(query, ignored.into_iter());
    Ok(if kept.is_empty() { base.to_owned() } else { format!("{base}?{}", kept.join("&")) })
}

/// Whether the driver accepts the URL parameter `key=value`. The answer depends on the driver's version and features,
/// so this parses a sample URL, which does not connect.
fn driver_accepts(key: &str, value: &str) -> bool {
    // Some parameters are only valid together with others.
    let context = match key {
        "authmechanism" => return value.parse::<mongodb::options::AuthMechanism>().is_ok(),
        "proxyport" => "&proxyhost=h",
        "proxyusername" => "&proxyhost=h&proxypassword=p",
        "proxypassword" => "&proxyhost=h&proxyusername=u",
        _ => "",
    };
    // `key` has been percent-decoded, so reject characters such as `&` that would split it into several parameters.
    key.bytes().all(|byte| byte.is_ascii_alphanumeric())
        && ConnectionString::parse(format!("mongodb://u:p@localhost/?{key}={value}{context}")).is_ok()
}
