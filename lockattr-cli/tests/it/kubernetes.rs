//! The CLI in a pod.
#![cfg(feature = "kubernetes")]

use crate::servers::Server;
use crate::servers::kubernetes::{Kubernetes, kubectl};
use crate::support::{User, text};

#[test]
#[ignore = "needs root for a mount namespace; run by ci/full.sh"]
fn uses_the_service_account_of_a_container() {
    let server = Server::start(Kubernetes::default()).unwrap();
    let admin = |arguments| kubectl(&server.place, arguments, "").unwrap();
    admin("-n locks create serviceaccount app");
    // The driver reads the service account from a fixed path.
    let pod = r#"mount -t tmpfs none /var/run && account=/var/run/secrets/kubernetes.io/serviceaccount &&
        mkdir -p $account && cp "$CA" $account/ca.crt && printf %s "$TOKEN" >$account/token &&
        printf default >$account/namespace && exec lockattr acquire -k nightly --wait 30"#;
    let user = User::of("kubernetes://locks");
    let mut command = user.at_home("unshare");
    command.args(["--mount", "sh", "-c", pod]).env_remove("KUBECONFIG").env("HOME", user.file(""));
    command.env("CA", server.place.directory.join("apiserver.crt"));
    command.env("TOKEN", admin("-n locks create token app").trim());
    command.env("KUBERNETES_SERVICE_HOST", "127.0.0.1");
    let output = command.env("KUBERNETES_SERVICE_PORT", server.place.port.to_string()).output().unwrap();
    assert!(output.status.success(), "{}", text(&output));
    assert!(admin("-n locks get leases").contains("lockattr.nightly"));
}
