//! Certificates for TLS tests.
#![allow(dead_code, reason = "which parts are used depends on the enabled stores")]

use std::fs::Permissions;
use std::io::Write as _;
use std::os::unix::fs::PermissionsExt as _;

use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use tempfile::TempPath;

/// A file with a self-signed certificate for this machine, and its key.
pub(super) fn certificate() -> TempPath {
    let made = rcgen::generate_simple_self_signed(["localhost", "127.0.0.1"].map(str::to_owned)).unwrap();
    file(&(made.cert.pem() + &made.signing_key.serialize_pem()))
}

/// A private CA.
pub(super) struct Authority {
    /// Its certificate.
    pub(super) ca: TempPath,
    issuer: Issuer<'static, KeyPair>,
}

/// The files of a server or a client.
pub(super) struct Identity {
    pub(super) cert: TempPath,
    pub(super) key: TempPath,
    /// The certificate and the key in one file.
    pub(super) both: TempPath,
}

impl Authority {
    pub(super) fn new() -> Self {
        let (mut params, key) = (CertificateParams::default(), KeyPair::generate().unwrap());
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        Self { ca: file(&params.self_signed(&key).unwrap().pem()), issuer: Issuer::new(params, key) }
    }

    /// Issues a certificate for `names`. The first is also its common name.
    pub(super) fn issue(&self, names: &[&str]) -> Identity {
        self.issue_with(names, |_| ())
    }

    /// Overwrites the files of a server at `127.0.0.1` with this CA, and a certificate from it.
    pub(super) fn replace_files(&self, authority: &Self, identity: &Identity) {
        std::fs::copy(&self.ca, &authority.ca).unwrap();
        std::fs::copy(self.issue(&["127.0.0.1"]).both, &identity.both).unwrap();
    }

    pub(super) fn issue_expired(&self, name: &str) -> Identity {
        self.issue_with(&[name], |params| params.not_after = rcgen::date_time_ymd(2001, 1, 1))
    }

    pub(super) fn issue_with(&self, names: &[&str], change: impl FnOnce(&mut CertificateParams)) -> Identity {
        let mut params =
            CertificateParams::new(names.iter().map(|&name| name.to_owned()).collect::<Vec<_>>()).unwrap();
        params.distinguished_name.push(DnType::CommonName, names[0]);
        change(&mut params);
        let key = KeyPair::generate().unwrap();
        let (cert, key) = (params.signed_by(&key, &self.issuer).unwrap().pem(), key.serialize_pem());
        Identity { cert: file(&cert), key: file(&key), both: file(&(cert + &key)) }
    }
}

fn file(pem: &str) -> TempPath {
    // MariaDB's server runs as another user.
    let readable = Permissions::from_mode(0o644);
    let mut file = tempfile::Builder::new().permissions(readable).tempfile().unwrap();
    file.write_all(pem.as_bytes()).unwrap();
    file.into_temp_path()
}
