//! Runs replicas of the operator against a real API server.

use std::process::{Child, Command};
use std::time::{Duration, Instant};

use lockattr_servers as servers;
use rustix::process::{Pid, Signal, kill_process};
use servers::Server;
use servers::kubernetes::{Kubernetes, kubectl, url};

struct Replica(Child);

impl Replica {
    fn start(server: &Server) -> Self {
        let admin = url(&server.endpoint, "locks", "token: admin");
        let (_, kubeconfig) = admin.split_once("kubeconfig=").unwrap();
        let mut command = Command::new(env!("CARGO_BIN_EXE_lockattr-operator"));
        Self(command.env("LOCKATTR_URL", server.url()).env("KUBECONFIG", kubeconfig).spawn().unwrap())
    }
}

impl Drop for Replica {
    fn drop(&mut self) {
        // It may have exited already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Creates an object, and returns the process that reconciles it.
fn reconciler_of(server: &Server, name: &str) -> u32 {
    let run = |arguments: String| kubectl(&server.endpoint, &format!("-n default {arguments}"), "").unwrap();
    run(format!("create configmap {name}"));
    run(format!("label configmap {name} stamp=yes"));
    let deadline = Instant::now() + Duration::from_secs(60);
    loop {
        if let Ok(pid) = run(format!("get configmap {name} -o jsonpath={{.metadata.annotations.*}}")).parse()
        {
            return pid;
        }
        assert!(Instant::now() < deadline, "nobody has reconciled {name}");
        std::thread::sleep(Duration::from_millis(100));
    }
}

#[test]
fn only_the_leader_reconciles_and_a_standby_follows_it() {
    let server = Server::start(Kubernetes::default()).unwrap();
    let mut replicas = Vec::from([(); 3].map(|()| Replica::start(&server)));
    for (term, signal) in [Signal::TERM, Signal::KILL, Signal::TERM].into_iter().enumerate() {
        let leader = reconciler_of(&server, &format!("first-{term}"));
        for number in 0..5 {
            assert_eq!(reconciler_of(&server, &format!("next-{term}-{number}")), leader);
        }
        let mut replica = replicas.remove(replicas.iter().position(|each| each.0.id() == leader).unwrap());
        kill_process(Pid::from_child(&replica.0), signal).unwrap();
        assert_eq!(replica.0.wait().unwrap().success(), signal == Signal::TERM);
    }
}
