//! Parses an `etcd:` URL into the driver's connection settings.

use std::time::Duration;

use etcd_client::ConnectOptions;

use super::options::EtcdOptions;
use crate::store::support::url::{Address, unknown};

const PORT: &str = "2379";
const CONNECT: Duration = Duration::from_secs(2);
/// How often a connection that waits for an answer is tested. etcd closes one that is tested more often than every five
/// seconds, or while it waits for nothing.
const TEST: Duration = Duration::from_secs(6);
const TEST_ANSWER: Duration = Duration::from_secs(3);
/// How often the system says something on any other, so that no firewall forgets it.
const SIGN: Duration = Duration::from_secs(60);

impl EtcdOptions {
    pub(crate) fn read(&mut self, url: &str) -> Result<Address, String> {
        let address = Address::read(url, PORT).ok_or(
            "invalid etcd URL; expected `etcd://user:password@host1:2379,host2:2379/directory`, with each \
             special character in the credentials percent-encoded",
        )?;
        let is_known =
            |(name, _): &(String, String)| is_secure(url) && matches!(&**name, "ca" | "cert" | "key");
        if !address.parameters.iter().all(is_known) {
            return Err(unknown(
                "`ca=`, `cert=` and `key=` with the names of files in PEM after `etcds:`, and none after `etcd:`",
            ));
        }
        if let Some(directory) = &address.directory {
            self.directory.clone_from(directory);
        }
        Ok(address)
    }
}

pub(super) fn is_secure(url: &str) -> bool {
    url.get(..6).is_some_and(|scheme| scheme.eq_ignore_ascii_case("etcds:"))
}

pub(super) fn settings(address: &Address, is_secure: bool) -> Result<ConnectOptions, String> {
    let mut settings = ConnectOptions::new()
        .with_connect_timeout(CONNECT)
        .with_keep_alive(TEST, TEST_ANSWER)
        .with_keep_alive_while_idle(false)
        .with_tcp_keepalive(SIGN)
        // A member without a leader then refuses instead of waiting for one.
        .with_require_leader(true)
        .with_auto_token_refresh(true);
    if let Some((name, password)) = &address.user {
        settings = settings.with_user(name, password);
    }
    if is_secure { secured(settings, &address.parameters) } else { Ok(settings) }
}

#[cfg(feature = "etcd-tls-no-provider")]
fn secured(settings: ConnectOptions, files: &[(String, String)]) -> Result<ConnectOptions, String> {
    use etcd_client::{Certificate, Identity, TlsOptions};

    let read = |wanted: &str| {
        let file = files.iter().find(|(name, _)| name == wanted).map(|(_, file)| file);
        let text = file.map(|file| {
            std::fs::read(file)
                .map_err(|error| format!("the file {file} of `{wanted}=` cannot be read: {error}"))
        });
        text.transpose()
    };
    let mut tls = match read("ca")? {
        Some(authorities) => TlsOptions::new().ca_certificate(Certificate::from_pem(authorities)),
        None => TlsOptions::new().with_native_roots(),
    };
    tls = match (read("cert")?, read("key")?) {
        (Some(certificate), Some(key)) => tls.identity(Identity::from_pem(certificate, key)),
        (None, None) => tls,
        _ => {
            return Err("`cert=` and `key=` belong together: the client's certificate and its key".to_owned());
        }
    };
    Ok(settings.with_tls(tls))
}

#[cfg(not(feature = "etcd-tls-no-provider"))]
fn secured(_: ConnectOptions, _: &[(String, String)]) -> Result<ConnectOptions, String> {
    Err("`etcds:` needs the Cargo feature `etcd-tls` of lockattr, which this build does not have; add it to the \
         dependency's `features`"
        .to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wrong_urls_are_explained_and_not_shown() {
        for (url, word) in [
            ("etcd://", "etcd://user:password@"),
            ("etcd://ann:hunter2@host:port", "special character"),
            ("etcd://hunter2@host", "special character"),
            ("etcd://ann:hunt@er2:hunter2@", "special character"),
            ("etcd://ann:hunter2@one,,two", "special character"),
            ("etcd://ann:hunter2%@one", "special character"),
            ("etcd://ann:hunter2@one?ca=hunter2", "ca="),
            ("etcds://ann:hunter2@one?tls=hunter2", "ca="),
        ] {
            let why = EtcdOptions::new().read(url).err().unwrap();
            assert!(why.contains(word) && !why.contains("hunter2"), "{url}: {why}");
        }
    }
}
