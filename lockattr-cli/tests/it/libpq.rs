//! TLS settings that libpq takes from the environment.
#![cfg(feature = "postgres")]

use std::fs;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown};

use crate::certificate::Authority;
use crate::servers::Server;
use crate::servers::postgres::{Postgres, execute};
use crate::support::{User, code, text};

fn start(authority: &Authority) -> Server {
    let mut server = Server::start(Postgres::default()).unwrap();
    let (data, identity) = (server.place.directory.join("data"), authority.issue(&["127.0.0.1"]));
    for file in ["server.crt", "server.key"].map(|name| data.join(name)) {
        fs::copy(&identity.both, &file).unwrap();
        fs::set_permissions(&file, fs::Permissions::from_mode(0o600)).unwrap();
        chown(&file, Some(data.metadata().unwrap().uid()), None).unwrap();
    }
    execute(&server.url(), "alter system set ssl = on").unwrap();
    server.kill().unwrap();
    server.start_again().unwrap();
    server
}

#[test]
fn the_environment_is_applied_or_warned_about() {
    let (trusted, unrelated) = (Authority::new(), Authority::new());
    let server = start(&trusted);
    let user = User::new();
    let run = |query: &str, variable: &str| {
        let url =
            format!("postgres://postgres@{}/postgres?lockattr_migrate=true&{query}", server.place.address());
        let mut command = user.lockattr("run -n -k k -- true");
        command.env("LOCKATTR_URL", url).env("HOME", user.file("")).envs(variable.split_once('='));
        let output = command.output().unwrap();
        (code(output.status), text(&output))
    };
    let [right, wrong] = [&trusted, &unrelated].map(|ca| format!("PGSSLROOTCERT={}", ca.ca.display()));
    for (query, variable, expected, words) in [
        ("sslmode=require", "", 0, ""),
        ("sslmode=verify-full", &*right, 0, ""),
        ("sslmode=require", "PGSSLMODE=nonsense", 0, ""),
        ("sslmode=require&channel_binding=require", &*right, 0, ""),
        ("sslmode=require", &*right, 0, "`verify-ca`"),
        ("sslmode=require", &*wrong, 69, "not trusted"),
        ("", "PGSSLROOTCERT=system", 69, "not trusted"),
        ("sslmode=require", "PGCHANNELBINDING=require", 0, "channel binding"),
        ("sslmode=require", "PGSSLCRL=revoked.crl", 0, "PGSSLCRL"),
        ("", "PGSSLMODE=verify_full", 69, "not trusted"),
        ("", "PGSSLMODE=nonsense", 64, "PGSSLMODE"),
    ] {
        let (status, output) = run(query, variable);
        let is_expected = output.contains(words) && output.is_empty() == words.is_empty();
        assert!(status == expected && is_expected, "{query} {variable}: {status} {output}");
    }
    fs::create_dir(user.file(".postgresql")).unwrap();
    fs::copy(&unrelated.ca, user.file(".postgresql/root.crt")).unwrap();
    assert_eq!(run("sslmode=require", "").0, 69);
    fs::copy(&trusted.ca, user.file(".postgresql/root.crt")).unwrap();
    assert_eq!(run("sslmode=verify-full", ""), (0, String::new()));
}
