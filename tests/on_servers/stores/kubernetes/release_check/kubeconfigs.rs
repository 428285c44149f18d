//! The forms of kubeconfig that kubectl accepts, and the errors for those that cannot be used.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;

use data_encoding::{BASE64, BASE64_MIME};
use lockattr::LockError;
use lockattr::store::KubernetesStore;
use lockattr::store::custom::Store;
use serde_json::json;
use tempfile::TempDir;

use super::server;
use crate::servers::kubernetes::kubectl;

const CA: &str = "certificate-authority: ca.crt";
const TOKEN: &str = "token: app";
const EXEC: &str = "exec: { apiVersion: client.authentication.k8s.io/v1beta1, command: ./plugin, args: [app], \
                    env: [{ name: KIND, value: ExecCredential }], provideClusterInfo: true }";
/// Prints YAML, and only if it gets its argument, its variable and the cluster's address.
const PLUGIN: &str = r#"#!/bin/sh
case $KUBERNETES_EXEC_INFO in *'"server":"https://'*) ;; *) exit 1 ;; esac
printf '%s\n' 'apiVersion: client.authentication.k8s.io/v1beta1' "kind: $KIND" "status: { token: $1 }"
"#;

fn kubeconfig(cluster: &str, user: &str) -> String {
    let indented = |fields: &str| fields.replace('\n', "\n    ");
    format!(
        "current-context: test\ncontexts: [{{ name: test, context: {{ cluster: east, user: ann }} }}]\n\
         clusters:\n- name: east\n  cluster:\n    server: https://{}\n    {}\n\
         users:\n- name: ann\n  user:\n    {}\n",
        server().address(),
        indented(cluster),
        indented(user)
    )
}

fn base64_yaml_block(name: &str, data: impl AsRef<[u8]>) -> String {
    format!("{name}: |\n  {}", BASE64_MIME.encode(data.as_ref()).trim_end().replace("\r\n", "\n  "))
}

fn utf16(text: &str, encode: fn(u16) -> [u8; 2]) -> Vec<u8> {
    format!("\u{feff}{text}").encode_utf16().flat_map(encode).collect()
}

/// A client certificate of this X.509 version, which the server ignores, and its key.
fn identity(version: u8) -> (String, String) {
    let made = rcgen::generate_simple_self_signed(["ann".to_owned()]).unwrap();
    let mut der = made.cert.der().to_vec();
    let field = der.windows(5).position(|bytes| bytes == [0xa0, 3, 2, 1, 2]).unwrap();
    der[field + 4] = version - 1;
    let pem = format!("-----BEGIN CERTIFICATE-----\n{}-----END CERTIFICATE-----\n", BASE64_MIME.encode(&der));
    (pem, made.signing_key.serialize_pem())
}

fn client_certificate_fields(cert: &str, key: &str) -> String {
    format!(
        "{}\n{}",
        base64_yaml_block("client-certificate-data", cert),
        base64_yaml_block("client-key-data", key)
    )
}

/// The files that the kubeconfigs refer to.
fn fixture_directory() -> TempDir {
    let directory = tempfile::tempdir().unwrap();
    let file = |name| directory.path().join(name);
    fs::copy(server().directory.join("apiserver.crt"), file("ca.crt")).unwrap();
    fs::write(file("token"), "app\r\n").unwrap();
    fs::write(file("plugin"), PLUGIN).unwrap();
    fs::set_permissions(file("plugin"), Permissions::from_mode(0o755)).unwrap();
    directory
}

async fn connect(directory: &TempDir, config: &[u8]) -> Result<KubernetesStore, LockError> {
    let path = directory.path().join("config");
    fs::write(&path, config).unwrap();
    KubernetesStore::connect(&format!("kubernetes://locks/forms?kubeconfig={}", path.display())).await
}

#[tokio::test]
async fn kubeconfigs_that_kubectl_accepts_work() {
    let (directory, plain, (cert, key)) = (fixture_directory(), kubeconfig(CA, TOKEN), identity(3));
    let ca = fs::read(directory.path().join("ca.crt")).unwrap();
    let json = json!({
        "current-context": "test",
        "contexts": [{ "name": "test", "context": { "cluster": "east", "user": "ann" } }],
        "clusters": [{ "name": "east", "cluster": {
            "server": format!("https://{}", server().address()), "certificate-authority-data": BASE64.encode(&ca),
        } }],
        "users": [{ "name": "ann", "user": { "token": "app" } }],
    });
    let empty = kubeconfig(
        &format!("{CA}\ncertificate-authority-data: ''\ntls-server-name: ''\nproxy-url: ''"),
        "token: ''\ntokenFile: token\nclient-certificate: ''\nclient-key: ''\nusername: ''\npassword: ''\nas: ''",
    );

    let with_user = |entry: &str| format!("{plain}- {entry}\n").into_bytes();
    let with_context =
        |entry: &str| plain.replace("contexts: [", &format!("contexts: [{entry}, ")).into_bytes();
    let forms: [(_, Vec<u8>); _] = [
        ("null config", with_user("{ name: old, user: { auth-provider: { name: gcp, config: null } } }")),
        ("provider without a name", with_user("{ name: old, user: { auth-provider: {} } }")),
        ("unknown mode", with_user("{ name: old, user: { exec: { command: a, interactiveMode: never } } }")),
        ("entry without a name", with_user("{ user: { token: old } }")),
        ("null entry", with_user("null")),
        ("context without a cluster", with_context("{ name: draft, context: { namespace: shop } }")),
        ("repeated kind", format!("kind: Config\n{plain}kind: Config\n").into()),
        ("repeated token", kubeconfig(CA, "token: old\ntoken: app").into()),
        ("repeated list", format!("users: [{{ name: ann, user: {{ token: old }} }}]\n{plain}").into()),
        ("empty extension", kubeconfig(&format!("{CA}\nextensions: [{{ name: a }}]"), TOKEN).into()),
        ("null variable", kubeconfig(CA, &EXEC.replace("env: [", "env: [{ name: A, value: null }, ")).into()),
        ("null flag", kubeconfig(CA, "token: app\nas-groups: null\nexec: null").into()),
        ("YAML 1.1 flag", kubeconfig("insecure-skip-tls-verify: yes", TOKEN).into()),
        ("merge key", kubeconfig(CA, "<<: { token: app }").into()),
        ("relative exec", kubeconfig(CA, EXEC).into()),
        ("CA block", kubeconfig(&base64_yaml_block("certificate-authority-data", &ca), TOKEN).into()),
        (
            "client blocks",
            kubeconfig(CA, &format!("{TOKEN}\n{}", client_certificate_fields(&cert, &key))).into(),
        ),
        ("token file with a newline", kubeconfig(CA, "tokenFile: token").into()),
        ("empty fields", empty.into()),
        ("name like a number", plain.replace(": ann", ": nan").into()),
        ("unnamed user", plain.replace("name: ann", "name: ''").replace("user: ann", "user: ''").into()),
        ("unnamed context", plain.replace(": test", ": ''").into()),
        ("unverified", kubeconfig("insecure-skip-tls-verify: true", TOKEN).into()),
        ("CRLF", plain.replace('\n', "\r\n").into()),
        ("BOM", format!("\u{feff}{plain}").into()),
        ("UTF-16LE", utf16(&plain, u16::to_le_bytes)),
        ("UTF-16BE", utf16(&plain, u16::to_be_bytes)),
        ("JSON", json.to_string().into()),
        ("plain", plain.into()),
    ];

    let mut failures = Vec::new();
    for (name, config) in forms {
        let store = connect(&directory, &config).await;
        let arguments = format!("--kubeconfig {}/config -n locks get leases", directory.path().display());
        kubectl(&server(), &arguments, "").expect(name);
        match store {
            Ok(store) => {
                failures.extend(store.inspect("k").await.err().map(|error| format!("{name}: {error:?}")));
            }
            Err(error) => failures.push(format!("{name}: {error}")),
        }
    }

    assert!(failures.is_empty(), "{failures:#?}");
}

#[tokio::test]
async fn a_name_that_looks_like_another_type_keeps_its_text() {
    let directory = fixture_directory();
    for name in ["7", "007", "1_000", "no", "true", "nan", "inf"] {
        let config = kubeconfig(CA, TOKEN).replace("name: ann", &format!("name: {name}"));
        let config = config.replace("user: ann", &format!("user: '{name}'"));
        connect(&directory, config.as_bytes()).await.expect(name).inspect("k").await.expect(name);
    }
}

#[tokio::test]
async fn an_unusable_entry_is_named_without_its_secret() {
    let (directory, (old, old_key), (cert, key)) = (fixture_directory(), identity(1), identity(3));
    let user = |fields: &str| kubeconfig(CA, fields).into_bytes();
    let cluster = |fields: &str| kubeconfig(fields, "token: hunter2").into_bytes();
    let output = json!({ "status": { "clientCertificateData": old, "clientKeyData": old_key } });
    let key_as_path = format!("{}\nclient-key: hunter2", base64_yaml_block("client-certificate-data", &cert));
    let truncated = [utf16("kind: Config", u16::to_le_bytes), vec![0]].concat();

    let cases: [(Vec<u8>, &[&str]); 19] = [
        (user(&client_certificate_fields(&old, &old_key)), &["`ann`", "client certificate", "version 3"]),
        (user(&format!("exec: {{ command: printf, args: ['%s', '{output}'] }}")), &["`ann`", "version 3"]),
        (user(&client_certificate_fields(&cert, &old_key)), &["`ann`", "client key", "match"]),
        (user(&client_certificate_fields(&cert, "-----BEGIN hunter2\n")), &["`ann`", "PEM"]),
        (
            user(&client_certificate_fields(&cert, &key.replace("PRIVATE", "ENCRYPTED PRIVATE"))),
            &["`ann`", "unencrypted"],
        ),
        (user(&key_as_path), &["`ann`", "`client-key`", "No such file"]),
        (user("client-key-data: hunter2!"), &["`ann`", "`client-key-data`", "base64"]),
        (user("exec: { command: ./absent, args: [hunter2] }"), &["`ann`", "absent", "No such file"]),
        (user("exec: { command: absent --secret=hunter2 }"), &["`ann`", "absent", "No such file"]),
        (user("exec: { command: echo, args: ['[hunter2'] }"), &["`ann`", "ExecCredential"]),
        (user("token: [hunter2]"), &["`ann`", "`token` is malformed"]),
        (cluster("certificate-authority: absent"), &["`east`", "`certificate-authority`", "No such file"]),
        (cluster("certificate-authority-data: '!'"), &["`east`", "`certificate-authority-data`", "base64"]),
        (
            cluster(&base64_yaml_block("certificate-authority-data", &cert)),
            &["`east`", "`certificate-authority`"],
        ),
        (cluster(&format!("{CA}\ntls-server-name: a b")), &["`east`", "`tls-server-name`"]),
        (
            kubeconfig(CA, TOKEN).replace("https://", "ann:hunter2@").into(),
            &["`east`", "`server`", "https://"],
        ),
        (truncated, &["UTF-16"]),
        (b"# caf\xe9\nkind: Config".into(), &["UTF-8"]),
        (user("token: hunter2: app"), &["malformed", "line 11"]),
    ];

    let mut failures = Vec::new();
    for (config, expected) in cases {
        let Err(error) = connect(&directory, &config).await else { panic!("accepted: {expected:?}") };
        let text = format!("{error} {error:?}");
        // A driver's error may list the bytes of a line.
        let leaks = text.contains("hunter2") || text.contains("104, 117, 110");
        if leaks || !expected.iter().all(|part| text.contains(part)) {
            failures.push(format!("{expected:?}: {error}"));
        }
    }

    assert!(failures.is_empty(), "{failures:#?}");
}
