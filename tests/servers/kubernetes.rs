//! A Kubernetes API server, with the namespace and Role from the manual.
//!
//! Invariant: every client gets an explicit kubeconfig, so that no test can reach the developer's own cluster.

use std::fs;
use std::io::Write as _;
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::OnceLock;
use std::time::Duration;

use super::etcd::Etcd;
use super::{Endpoint, Failure, Program, Server, find_binary};

const MANUAL: &str = include_str!("../../docs/reference/stores/kubernetes.md");
/// Token, user, id and group.
const USERS: &str = "admin,admin,0,system:masters\napp,system:serviceaccount:locks:app,1\nguest,guest,2\n";

#[derive(Debug, Default)]
pub struct Kubernetes {
    directory: OnceLock<PathBuf>,
    etcd: Option<SocketAddr>,
}

impl Kubernetes {
    /// Keeps its data in this etcd, instead of the shared one.
    pub fn with_etcd(address: SocketAddr) -> Self {
        Self { etcd: Some(address), ..Self::default() }
    }
}

impl Program for Kubernetes {
    fn prepare(&self, endpoint: &Endpoint) -> Result<(), Failure> {
        self.directory.get_or_init(|| endpoint.directory.clone());
        Ok(fs::write(endpoint.directory.join("users.csv"), USERS)?)
    }

    fn command(&self, endpoint: &Endpoint) -> Result<Command, Failure> {
        let server =
            find_binary(&[binary_path("server", "kube-apiserver")], "`ci/server.sh kubernetes-server`")?;
        let etcd = self.etcd.map_or_else(shared_etcd, Ok)?;
        // The server generates `apiserver.crt` and `apiserver.key`.
        let arguments = format!(
            "--etcd-servers=http://{etcd} --etcd-prefix=/{port} --secure-port={port} --cert-dir=. \
             --bind-address=127.0.0.1 --advertise-address=127.0.0.1 --endpoint-reconciler-type=none \
             --token-auth-file=users.csv --authorization-mode=RBAC --service-account-issuer=https://127.0.0.1:{port} \
             --service-account-key-file=apiserver.key --service-account-signing-key-file=apiserver.key",
            port = endpoint.port
        );
        let mut command = command_without_kube_env(&server);
        // Less garbage collection leaves more CPU for requests.
        command.args(arguments.split(' ')).env("GOGC", "400");
        Ok(command)
    }

    fn check_ready(&self, endpoint: &Endpoint) -> Result<(), Failure> {
        TcpStream::connect(endpoint.address())?;
        // Running kubectl in a tight loop would starve the server.
        kubectl(endpoint, "get --raw /readyz", "")
            .inspect_err(|_| std::thread::sleep(Duration::from_millis(500)))?;
        let role = MANUAL
            .split("```")
            .find_map(|block| block.strip_prefix("yaml"))
            .ok_or("the manual has no Role")?;
        let objects = format!("apiVersion: v1\nkind: Namespace\nmetadata: {{ name: locks }}\n---{role}");
        kubectl(endpoint, "apply --server-side --validate=false -f -", &objects)?;
        kubectl(endpoint, "--token app get leases -n locks", "").map(drop)
    }

    fn url(&self, address: SocketAddr) -> String {
        let directory = self.directory.get().expect("the server has started").clone();
        url(&Endpoint { directory, port: address.port() }, "locks", "token: app")
    }
}

fn shared_etcd() -> Result<SocketAddr, Failure> {
    let etcd = Etcd::standalone()?;
    Ok(Server::shared("kubernetes-etcd", || Box::new(etcd))?.address())
}

/// The URL for `NAMESPACE/SET`, with these kubeconfig fields for the user.
pub fn url(endpoint: &Endpoint, names: &str, user: &str) -> String {
    let path = kubeconfig(endpoint, user).expect("the server's directory is writable");
    format!("kubernetes://{names}?kubeconfig={}", path.display())
}

fn kubeconfig(endpoint: &Endpoint, user: &str) -> Result<PathBuf, Failure> {
    let (mut file, path) = tempfile::NamedTempFile::new_in(&endpoint.directory)?.keep()?;
    writeln!(
        file,
        "current-context: test\n\
         contexts: [{{ name: test, context: {{ cluster: test, user: test }} }}]\n\
         clusters: [{{ name: test, cluster: {{ server: 'https://{}', certificate-authority: apiserver.crt }} }}]\n\
         users: [{{ name: test, user: {{ {user} }} }}]",
        endpoint.address()
    )?;
    Ok(path)
}

/// Runs kubectl as the administrator, and returns its output.
pub fn kubectl(endpoint: &Endpoint, arguments: &str, input: &str) -> Result<String, Failure> {
    let mut command = command_without_kube_env(&binary_path("client", "kubectl"));
    command.env("HOME", &endpoint.directory).arg("--kubeconfig").arg(kubeconfig(endpoint, "token: admin")?);
    command.args(arguments.split(' ')).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child =
        command.spawn().map_err(|error| format!("kubectl: {error}; run `ci/server.sh kubernetes-client`"))?;
    child.stdin.take().ok_or("no input")?.write_all(input.as_bytes())?;
    let output = child.wait_with_output()?;
    if !output.status.success() {
        return Err(String::from_utf8(output.stderr)?.into());
    }
    Ok(String::from_utf8(output.stdout)?)
}

fn command_without_kube_env(program: &Path) -> Command {
    let mut command = Command::new(program);
    for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("KUBE")) {
        command.env_remove(name);
    }
    command
}

/// Prefers the program that `ci/server.sh` has installed.
fn binary_path(package: &str, name: &str) -> PathBuf {
    super::conda_binary(&format!("kubernetes-{package}"), name)
}
