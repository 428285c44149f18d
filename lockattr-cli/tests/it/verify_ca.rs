//! `verify-ca` accepts no other host's public certificate, and each remedy in its error works.
#![cfg(all(feature = "postgres", feature = "mysql"))]

use std::fs;

use crate::certificate::Authority;
use crate::libpq::start_tls_server;
use crate::servers::Server;
use crate::servers::mariadb::MariaDb;
use crate::support::{User, exit_code, output_text};

const NAME: &str = "db.invalid";

/// `variables` are `NAME=value`. The output must contain `words`, or be empty if they are.
fn check(url: &str, variables: &[&str], expected: i32, words: &str) {
    let user = User::with_url(&format!("{url}&lockattr_migrate=true"));
    let mut command = user.lockattr("run -n -k k -- true");
    command.env("HOME", user.file("")).env_remove("SSL_CERT_FILE").env_remove("SSL_CERT_DIR");
    let output = command.envs(variables.iter().filter_map(|text| text.split_once('='))).output().unwrap();
    let (status, output) = (exit_code(output.status), output_text(&output));
    let is_expected = output.contains(words) && output.is_empty() == words.is_empty();
    assert!(status == expected && is_expected, "{url} {variables:?}: {status} {output}");
}

/// The server at `url` has a certificate from `issuer`, for another name. Each of `spellings` precedes a CA's path.
fn check_spellings(url: &str, issuer: &Authority, spellings: &[&str], advice: &str) {
    let (private, directory) = (Authority::new(), tempfile::tempdir().unwrap());
    fs::copy(&issuer.ca, directory.path().join("public.pem")).unwrap();
    let system = format!("SSL_CERT_DIR={}", directory.path().display());
    let [issuer_file, private_file] =
        [issuer, &private].map(|ca| format!("SSL_CERT_FILE={}", ca.ca.display()));

    for spelling in spellings {
        let [right, wrong] = [issuer, &private].map(|ca| format!("{url}?{spelling}={}", ca.ca.display()));
        // The issuer counts as public.
        check(&wrong, &[&system], 69, advice);
        check(&wrong, &[&issuer_file], 69, advice);
        check(&wrong, &[&private_file, &system], 69, advice);
        check(&wrong, &[&private_file], 69, "not trusted");

        check(&right, &[], 69, "`SSL_CERT_FILE`");
        check(&right, &[&issuer_file], 0, "");
    }
    check(&format!("{url}?sslmode=verify-ca"), &[&issuer_file], 69, "`sslmode=no-verify`");
    check(&format!("{url}?sslmode=no-verify"), &[], 0, "");
}

#[test]
fn postgres_checks_the_hostname_unless_only_the_named_ca_is_trusted() {
    let issuer = Authority::new();
    let server = start_tls_server(&issuer.issue(&[NAME]).both);
    let url = format!("postgres://postgres@{}/postgres", server.endpoint.address());
    let spellings = ["sslmode=verify-ca&sslrootcert", "sslmode=require&sslrootcert", "ssl=verify_ca&sslca"];
    check_spellings(&url, &issuer, &spellings, "`hostaddr=`");

    let ca = issuer.ca.display();
    let (root, file) = (format!("PGSSLROOTCERT={ca}"), format!("SSL_CERT_FILE={ca}"));
    check(&format!("{url}?sslmode=require"), &[&root], 69, "`hostaddr=`");
    check(&format!("{url}?application_name=a"), &[&root, "PGSSLMODE=verify-ca"], 69, "`hostaddr=`");
    check(&format!("{url}?sslmode=require"), &[&root, &file], 0, "");

    let named = url.replace("127.0.0.1", NAME);
    check(&format!("{named}?hostaddr=127.0.0.1&sslmode=verify-ca&sslrootcert={ca}"), &[], 0, "");
}

#[test]
fn mysql_checks_the_hostname_unless_only_the_named_ca_is_trusted() {
    let issuer = Authority::new();
    let identity = issuer.issue(&[NAME]);
    let both = identity.both.display();
    let server =
        Server::start(MariaDb::with(&[&format!("ssl-cert={both}"), &format!("ssl-key={both}")])).unwrap();
    let url = server.url();
    let url = url.split('?').next().unwrap();
    check_spellings(url, &issuer, &["ssl-ca", "ssl-mode=VERIFY_CA&sslCa"], "`tls-sni-servername=`");

    let url = format!("{url}?ssl-ca={}&tls-sni-servername", issuer.ca.display());
    check(&format!("{url}={NAME}"), &[], 0, "");
    check(&format!("{url}=other.invalid"), &[], 69, "hostname");
}
