//! How the CLI finds its cluster.
#![cfg(feature = "kubernetes")]

use std::net::TcpListener;
use std::path::Path;
use std::sync::mpsc;
use std::thread;

use crate::servers::Server;
use crate::servers::kubernetes::{Kubernetes, kubectl, url};
use crate::support::{User, output_text};

#[test]
#[ignore = "needs root for a mount namespace; run by ci/full.sh --all"]
fn uses_the_service_account_of_a_container() {
    let server = Server::start(Kubernetes::default()).unwrap();
    let admin = |arguments| kubectl(&server.endpoint, arguments, "").unwrap();
    admin("-n locks create serviceaccount app");
    // The driver reads the service account from a fixed path.
    let pod = r#"mount -t tmpfs none /var/run && account=/var/run/secrets/kubernetes.io/serviceaccount &&
        mkdir -p $account && cp "$CA" $account/ca.crt && printf %s "$TOKEN" >$account/token &&
        printf default >$account/namespace && exec lockattr acquire -k nightly --wait 30"#;
    let user = User::with_url("kubernetes://locks");
    let mut command = user.command("unshare");
    command.args(["--mount", "sh", "-c", pod]).env_remove("KUBECONFIG").env("HOME", user.file(""));
    command.env("CA", server.endpoint.directory.join("apiserver.crt"));
    command.env("TOKEN", admin("-n locks create token app").trim());
    command.env("KUBERNETES_SERVICE_HOST", "127.0.0.1");
    let output = command.env("KUBERNETES_SERVICE_PORT", server.endpoint.port.to_string()).output().unwrap();
    assert!(output.status.success(), "{}", output_text(&output));
    assert!(admin("-n locks get leases").contains("lockattr.nightly"));
}

#[test]
fn merges_the_files_in_kubeconfig_as_kubectl_does() {
    let server = Server::start(Kubernetes::default()).unwrap();
    let url = url(&server.endpoint, "locks", "token: app");
    let complete = url.split_once("kubeconfig=").unwrap().1;
    let user = User::with_url("kubernetes://locks");
    let (blank, absent) = (user.file("blank"), user.file("absent"));
    std::fs::write(&blank, "current-context: ''").unwrap();
    let list = |files: &[&Path]| {
        let mut command = user.command("lockattr");
        command.env("KUBECONFIG", std::env::join_paths(files).unwrap()).env("HOME", user.file(""));
        command.env_remove("KUBERNETES_SERVICE_HOST").arg("list").output().unwrap()
    };
    for first in [&blank, &absent] {
        let output = list(&[first, complete.as_ref()]);
        assert!(output.status.success(), "{}", output_text(&output));
    }
    let output = list(&[&absent]);
    assert!(!output.status.success() && output_text(&output).contains("absent"), "{}", output_text(&output));
}

#[test]
fn finds_a_plugin_in_the_working_directory() {
    let server = Server::start(Kubernetes::default()).unwrap();
    let user =
        User::with_url(&url(&server.endpoint, "locks", "exec: { command: ./shell, args: [-c, cat output] }"));
    std::os::unix::fs::symlink("/bin/sh", user.file("shell")).unwrap();
    std::fs::write(user.file("output"), r#"{"status": {"token": "app"}}"#).unwrap();
    let output = user.command("lockattr").arg("list").output().unwrap();
    assert!(output.status.success(), "{}", output_text(&output));
}

#[test]
fn proxy_variables_neither_stop_the_store_nor_override_proxy_url() {
    let server = Server::start(Kubernetes::default()).unwrap();
    let url = url(&server.endpoint, "locks", "token: app");
    let proxy = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = format!("http://{}", proxy.local_addr().unwrap());
    let user = User::with_url(&url);
    let list =
        |variables: [(&str, &str); 2]| user.command("lockattr").arg("list").envs(variables).output().unwrap();

    for variables in
        [[("HTTPS_PROXY", &*address), ("NO_PROXY", ",127.0.0.1")], [("HTTPS_PROXY", "a b"), ("NO_PROXY", "")]]
    {
        let output = list(variables);
        assert!(output.status.success(), "{}", output_text(&output));
    }

    // This proxy closes each connection, so only a call that bypasses it can succeed.
    let (sender, connections) = mpsc::channel();
    thread::spawn(move || proxy.incoming().try_for_each(|_| sender.send(())));
    let path = url.split_once("kubeconfig=").unwrap().1;
    let config = std::fs::read_to_string(path).unwrap();
    std::fs::write(path, config.replacen("server:", &format!("proxy-url: '{address}', server:"), 1)).unwrap();
    let output = list([("HTTPS_PROXY", ""), ("NO_PROXY", "127.0.0.0/8")]);
    assert!(!output.status.success() && connections.try_recv().is_ok(), "{}", output_text(&output));
}
