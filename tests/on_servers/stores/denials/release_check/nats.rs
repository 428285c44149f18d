//! The subjects of the store's page, removed by reloading the server's configuration.

use std::fs;
use std::time::Duration;

use super::{Effect, Logins, check};
use crate::servers::Server;
use crate::stores::nats::{documented_permissions, server_for};

/// In the order of the page, where the last two are subscriptions.
const SUBJECTS: [(&str, Effect); 9] = [
    ("$KV.locks.>", Effect::Names("$KV.locks.>")),
    ("$JS.API.STREAM.INFO.KV_locks", Effect::Names("STREAM.INFO")),
    ("$JS.API.STREAM.MSG.GET.KV_locks", Effect::Names("STREAM.MSG.GET")),
    ("$JS.API.CONSUMER.*.KV_locks.*", Effect::Names("$JS.API.CONSUMER.")),
    ("$JS.API.CONSUMER.MSG.NEXT.KV_locks.*", Effect::Names("CONSUMER.MSG.NEXT")),
    ("$JS.API.STREAM.PURGE.KV_locks", Effect::None),
    ("lockattr.freed.locks", Effect::None),
    ("_INBOX.>", Effect::Names("inbox")),
    ("lockattr.freed.locks", Effect::None),
];

#[tokio::test]
async fn each_subject() {
    let permissions = documented_permissions();
    // Every other piece is a subject.
    let pieces: Vec<&str> = permissions.split('"').collect();
    assert!(pieces.iter().skip(1).step_by(2).eq(SUBJECTS.iter().map(|(subject, _)| subject)));

    let server = Server::start(server_for(permissions)).unwrap();
    let file = server.endpoint.directory.join("nats.conf");
    let configuration = fs::read_to_string(&file).unwrap();
    let log = server.endpoint.directory.join("log");
    let reloads = || fs::read_to_string(&log).unwrap().matches("Reloaded server configuration").count();
    let logins = Logins {
        user: format!("nats://app:hunter2@{}/locks?fair=true", server.endpoint.address()),
        admin: format!("{}&fair=true", server.url()),
    };

    for (index, (subject, effect)) in SUBJECTS.into_iter().enumerate() {
        check(&logins, subject, effect, async |is_denied| {
            let mut left = pieces.clone();
            if is_denied {
                left[2 * index + 1] = "other";
            }
            fs::write(&file, configuration.replace(permissions, &left.join("\""))).unwrap();

            let before = reloads();
            server.reload().unwrap();
            while reloads() == before {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        })
        .await;
    }
}
