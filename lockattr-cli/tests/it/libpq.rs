//! TLS settings and passwords that libpq takes from the environment.
#![cfg(feature = "postgres")]

use std::fs;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown};
use std::path::Path;

use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair};

use crate::certificate::{Authority, certificate};
use crate::servers::Server;
use crate::servers::postgres::{Postgres, binary_path, execute};
use crate::support::{User, eventually, exit_code, output_text};

/// `identity` is a file with the server's certificate and key.
pub(crate) fn start_tls_server(identity: &Path) -> Server {
    let mut server = Server::start(Postgres::default()).unwrap();
    let data = server.endpoint.directory.join("data");
    for file in ["server.crt", "server.key"].map(|name| data.join(name)) {
        fs::copy(identity, &file).unwrap();
        fs::set_permissions(&file, fs::Permissions::from_mode(0o600)).unwrap();
        chown(&file, Some(data.metadata().unwrap().uid()), None).unwrap();
    }
    execute(&server.url(), "alter system set ssl = on").unwrap();
    server.kill().unwrap();
    server.restart().unwrap();
    server
}

fn tcp_url(server: &Server) -> String {
    format!("postgres://postgres@{}/postgres?lockattr_migrate=true", server.endpoint.address())
}

/// Checks the exit code for each query and `NAME=value`, and that the output contains the words or is empty.
fn check_cases(user: &User, url: &str, cases: &[(&str, &str, i32, &str)]) {
    for &(query, variable, expected, words) in cases {
        let mut command = user.lockattr("run -n -k k -- true");
        command.env("LOCKATTR_URL", format!("{url}&{query}")).env("HOME", user.file(""));
        let output = command.envs(variable.split_once('=')).output().unwrap();
        let (status, output) = (exit_code(output.status), output_text(&output));
        let is_expected = output.contains(words) && output.is_empty() == words.is_empty();
        assert!(status == expected && is_expected, "{query} {variable}: {status} {output}");
    }
}

fn set_root_crt(user: &User, certificate: &Path) {
    fs::create_dir_all(user.file(".postgresql")).unwrap();
    fs::copy(certificate, user.file(".postgresql/root.crt")).unwrap();
}

#[test]
fn the_environment_is_applied_or_warned_about() {
    let (trusted, unrelated) = (Authority::new(), Authority::new());
    let server = start_tls_server(&trusted.issue(&["127.0.0.1"]).both);
    let (user, url) = (User::new(), tcp_url(&server));
    let [right, wrong] = [&trusted, &unrelated].map(|ca| format!("PGSSLROOTCERT={}", ca.ca.display()));
    let cases = [
        ("sslmode=require", "", 0, ""),
        ("sslmode=verify-full", &*right, 0, ""),
        ("sslmode=require", "PGSSLMODE=nonsense", 0, ""),
        ("sslmode=require&channel_binding=require", &*right, 0, ""),
        ("sslmode=require", &*right, 0, ""),
        ("sslmode=require", &*wrong, 69, "not trusted"),
        ("", "PGSSLROOTCERT=system", 69, "not trusted"),
        ("sslmode=require", "PGSSLCRL=revoked.crl", 0, "PGSSLCRL"),
        ("", "PGSSLMODE=verify_full", 69, "not trusted"),
        ("", "PGSSLMODE=nonsense", 64, "PGSSLMODE"),
    ];
    check_cases(&user, &url, &cases);
    set_root_crt(&user, &unrelated.ca);
    check_cases(&user, &url, &[("sslmode=require", "", 69, "not trusted")]);
    set_root_crt(&user, &trusted.ca);
    check_cases(&user, &url, &[("sslmode=verify-full", "", 0, "")]);
}

#[test]
fn a_variable_that_could_move_the_locks_or_expose_the_password_is_rejected() {
    let authority = Authority::new();
    let server = start_tls_server(&authority.issue(&["127.0.0.1"]).both);
    let (user, url) = (User::new(), tcp_url(&server));
    let verified = format!("sslmode=verify-full&sslrootcert={}", authority.ca.display());
    let socket = format!("host={}", server.endpoint.directory.display());
    let cases = [
        ("", "PGREQUIREAUTH=scram-sha-256", 64, "`sslmode=verify-full`"),
        ("sslmode=require", "PGGSSENCMODE=require", 64, "`PGGSSENCMODE` is not supported"),
        (&*verified, "PGREQUIREAUTH=scram-sha-256", 0, ""),
        (&*socket, "PGREQUIREAUTH=none", 0, ""),
        ("gssencmode=disable", "PGGSSENCMODE=require", 0, ""),
        ("", "PGGSSENCMODE=disable", 0, ""),
        ("", "PGSERVICE=reports", 0, "ignores `PGSERVICE`"),
    ];
    check_cases(&user, &url, &cases);

    let url = format!("postgres://postgres@/?port={}", server.endpoint.port);
    let cases = [
        ("host=127.0.0.1", "PGSERVICE=reports", 64, "`PGSERVICE` is not supported"),
        ("dbname=postgres", "PGSERVICE=reports", 64, "`PGSERVICE` is not supported"),
        ("host=127.0.0.1&dbname=postgres", "PGSERVICE=reports", 0, "ignores `PGSERVICE`"),
    ];
    check_cases(&user, &url, &cases);
}

#[test]
fn a_huge_file_is_rejected_before_connecting() {
    let user = User::new();
    let huge = user.file("huge");
    fs::File::create(&huge).unwrap().set_len(17 << 20).unwrap();
    let closed = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let url = &format!("postgres://ann@{closed}/app?sslmode=require");
    for name in ["PGPASSFILE", "PGSSLROOTCERT", "PGSSLCERT", "PGSSLKEY"] {
        check_cases(&user, url, &[("", &format!("{name}={}", huge.display()), 64, "16 MiB")]);
    }
    check_cases(&user, url, &[(&format!("ca={}", huge.display()), "", 64, "16 MiB")]);

    fs::rename(huge, user.file(".pgpass")).unwrap();
    let cases = [
        ("", "", 64, "16 MiB"),
        ("", "PGPASSFILE=missing", 69, "connection refused"),
        ("password=a", "", 69, "connection refused"),
    ];
    check_cases(&user, url, &cases);
}

#[test]
fn channel_binding_requires_a_verified_certificate() {
    let authority = Authority::new();
    let server = start_tls_server(&authority.issue(&["127.0.0.1"]).both);
    // This replaces the system's CAs, so the certificate counts as public.
    let public = format!("SSL_CERT_FILE={}", authority.ca.display());
    let cases = [
        ("sslmode=require&channel_binding=require", &*public, 0, ""),
        ("sslmode=require&channel_binding=require", "", 69, "`channel_binding=prefer`"),
        ("channel_binding=require", "PGSSLMODE=disable", 69, "`channel_binding=require`"),
        ("sslmode=require", "PGCHANNELBINDING=require", 69, "`PGCHANNELBINDING`"),
        ("sslmode=require&channel_binding=prefer", "PGCHANNELBINDING=require", 0, ""),
    ];
    check_cases(&User::new(), &tcp_url(&server), &cases);
}

#[test]
fn a_self_signed_certificate_must_be_the_one_in_root_crt() {
    let own = certificate();
    let (server, user) = (start_tls_server(&own), User::new());
    set_root_crt(&user, &own);
    check_cases(
        &user,
        &tcp_url(&server),
        &[("sslmode=verify-full", "", 0, ""), ("sslmode=require", "", 0, "")],
    );
    set_root_crt(&user, &certificate());
    let cases =
        [("sslmode=require", "", 69, "root.crt` turned on"), ("sslmode=verify-full", "", 69, "root.crt`")];
    check_cases(&user, &tcp_url(&server), &cases);
}

/// `openssl req -x509` creates such a certificate, and rustls rejects it even if it is trusted.
#[test]
fn rejecting_a_self_signed_ca_names_what_turned_verification_on() {
    let (user, key) = (User::new(), KeyPair::generate().unwrap());
    let mut params = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let own = user.file("server.pem");
    fs::write(&own, params.self_signed(&key).unwrap().pem() + &key.serialize_pem()).unwrap();
    let server = start_tls_server(&own);
    let variable = format!("PGSSLROOTCERT={}", own.display());
    let query = format!("sslmode=require&sslrootcert={}", own.display());
    let cases = [
        ("sslmode=require", &*variable, 69, "`PGSSLROOTCERT` turned on"),
        (&*query, "", 69, "`sslrootcert=` turned on"),
        ("", "PGSSLROOTCERT=system", 69, "`PGSSLROOTCERT=system` turned on"),
        ("", "PGSSLMODE=verify-full", 69, "`PGSSLMODE` turned on"),
        ("sslmode=no-verify", &*variable, 0, ""),
    ];
    check_cases(&user, &tcp_url(&server), &cases);
    set_root_crt(&user, &own);
    let cases =
        [("sslmode=require", "", 69, ".postgresql/root.crt` turned on"), ("sslmode=no-verify", "", 0, "")];
    check_cases(&user, &tcp_url(&server), &cases);
}

#[test]
fn a_unix_socket_ignores_the_mode_but_not_channel_binding() {
    let (server, user) = (Server::start(Postgres::default()).unwrap(), User::new());
    let (directory, port) = (server.endpoint.directory.display(), server.endpoint.port);
    let url = format!("postgres:///postgres?user=postgres&port={port}&lockattr_migrate=true");
    let (socket, host) = (format!("{url}&host={directory}"), format!("PGHOST={directory}"));
    set_root_crt(&user, &certificate());
    let cases = [
        ("", "PGSSLMODE=require", 0, ""),
        ("", "PGSSLMODE=verify-ca", 0, ""),
        ("", "PGSSLMODE=verify-full", 0, ""),
        ("", "PGSSLROOTCERT=system", 0, ""),
        ("sslmode=require", "", 0, ""),
        ("sslmode=verify-full", "", 69, "Unix socket"),
        ("channel_binding=require", "", 69, "`channel_binding=prefer`"),
        ("", "PGCHANNELBINDING=require", 69, "`PGCHANNELBINDING`"),
    ];
    check_cases(&user, &socket, &cases);
    check_cases(&user, &url, &[("sslmode=require", &*host, 0, "")]);
}

#[test]
fn the_password_file_is_read_again_and_explained() {
    let server = Server::start(Postgres::default()).unwrap();
    let hba = "host all postgres 127.0.0.1/32 trust\nhost all ann 127.0.0.1/32 scram-sha-256";
    fs::write(server.endpoint.directory.join("data/pg_hba.conf"), hba).unwrap();
    execute(&server.url(), "create role ann login superuser password 'hunter2'; select pg_reload_conf()")
        .unwrap();
    let url = tcp_url(&server).replace("postgres@", "ann@");
    let user = User::with_url(&url);
    let file = user.file(".pgpass");
    let write = |line: &str, mode| {
        fs::write(&file, line).unwrap();
        fs::set_permissions(&file, fs::Permissions::from_mode(mode)).unwrap();
    };
    check_cases(&user, &url, &[("", "", 69, ".pgpass cannot be read")]);
    write("*:*:*:ann:hunter2", 0o640);
    check_cases(&user, &url, &[("", "", 69, "chmod 600")]);
    write("*:*:*:bob:hunter2", 0o600);
    check_cases(&user, &url, &[("", "", 69, "has no line")]);
    let mut piped = user.command("bash");
    let script =
        "mkfifo -m 600 pipe; echo '*:*:*:ann:wrong' > pipe & PGPASSFILE=pipe lockattr run -n -k k -- true";
    assert_eq!(exit_code(piped.args(["-c", script]).output().unwrap().status), 69);

    write("*:*:*:ann:hunter2", 0o600);
    let script = "touch started; while ! [ -e go ]; do sleep 0.01; done";
    let mut running = user.run_script("-k held", script).env("PGPASSFILE", &file).spawn().unwrap();
    eventually("the command starts", || user.file("started").exists());
    write("*:*:*:ann:hunter3", 0o600);
    let kill = "select pg_terminate_backend(pid) from pg_stat_activity where usename = 'ann'";
    execute(&server.url(), &format!("alter role ann password 'hunter3'; {kill}")).unwrap();
    fs::write(user.file("go"), "").unwrap();
    assert!(running.wait().unwrap().success());
    assert_eq!(User::with_url(&server.url()).state("held"), "free");
}

#[test]
fn the_password_file_is_read_as_psql_reads_it() {
    let server = Server::start(Postgres::default()).unwrap();
    let hba = "host all postgres 127.0.0.1/32 trust\nhost all ann 127.0.0.1/32 scram-sha-256\nlocal all ann scram-sha-256";
    fs::write(server.endpoint.directory.join("data/pg_hba.conf"), hba).unwrap();
    execute(&server.url(), r"create role ann login superuser password 'a:b\'; select pg_reload_conf()")
        .unwrap();
    execute(&server.url(), "create database ann").unwrap();
    let (directory, port) = (server.endpoint.directory.display(), server.endpoint.port);
    let tcp = format!("postgres://ann@127.0.0.1:{port}");
    let socket = format!("postgres:///ann?user=ann&port={port}&host={directory}");
    let any = r"*:*:*:*:a\:b\\";

    // `PASSWORD` stands for the escaped password, and `LATIN` for a byte that is not UTF-8.
    let cases = [
        (tcp.clone(), "", format!("127.0.0.1:{port}:ann:ann:PASSWORD"), true),
        (tcp.clone(), "", "*:*:*:*:PASSWORD:comment".to_owned(), true),
        (tcp.clone(), "", r"*:*:*:*:\a\:b\".to_owned(), true),
        (tcp.clone(), "", format!("# cafLATIN\n\n*:*\n{any}\r\r\n"), true),
        (tcp.clone(), "", format!("*:*:*:\\*:wrong\n*:1:*:*:wrong\n*:*::*:wrong\n{any}"), true),
        (tcp.clone(), "", format!("*:*:*:ann:wrong\n{any}"), false),
        (tcp.clone(), "", "localhost:*:*:*:PASSWORD".to_owned(), false),
        (tcp.clone(), "PGPASSWORD=", any.to_owned(), true),
        (tcp.clone(), "PGPASSWORD=wrong", any.to_owned(), false),
        (tcp.clone(), "PGPASSFILE=", any.to_owned(), true),
        (tcp.clone(), "PGPASSFILE=missing", any.to_owned(), false),
        (format!("{tcp}?passfile=.pgpass"), "PGPASSFILE=missing", any.to_owned(), true),
        (format!("{tcp}?password="), "", any.to_owned(), true),
        (tcp.replace("ann@", "ann:@"), "", any.to_owned(), true),
        (
            format!("postgres:///?user=ann&port={port}&hostaddr=127.0.0.1"),
            "",
            "127.0.0.1:*:*:*:PASSWORD".to_owned(),
            true,
        ),
        (
            format!("postgres://ann@[::1]:{port}?hostaddr=127.0.0.1"),
            "",
            r"\:\:1:*:*:*:PASSWORD".to_owned(),
            true,
        ),
        (
            format!("postgres://ann@[::1]:{port}?hostaddr=127.0.0.1"),
            "",
            "::1:*:*:*:PASSWORD".to_owned(),
            true,
        ),
        (socket.clone(), "", format!("localhost:*:*:*:wrong\n{directory}:*:*:*:PASSWORD"), true),
        (socket, "", "localhost:*:*:*:PASSWORD".to_owned(), false),
    ];
    for (url, variable, lines, logs_in) in cases {
        let separator = if url.contains('?') { '&' } else { '?' };
        let user = User::with_url(&format!("{url}{separator}lockattr_migrate=true"));
        let lines = lines.replace("PASSWORD", r"a\:b\\");
        fs::write(
            user.file(".pgpass"),
            lines.split("LATIN").map(str::as_bytes).collect::<Vec<_>>().join(&0xe9),
        )
        .unwrap();
        fs::set_permissions(user.file(".pgpass"), fs::Permissions::from_mode(0o600)).unwrap();

        // Debian's wrapper in `PATH` would set `PGHOST`.
        let mut psql = user.command(binary_path("psql").unwrap());
        psql.args(["-Xwc", "select", &url]);
        for mut command in [psql, user.lockattr("run -n -k k -- true")] {
            let output = command.env("HOME", user.file("")).envs(variable.split_once('=')).output().unwrap();
            assert_eq!(output.status.success(), logs_in, "{command:?} {lines:?}: {}", output_text(&output));
        }
    }
}
