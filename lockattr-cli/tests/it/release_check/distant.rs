//! The CLI on every store at a round trip of 400 ms.

use std::time::Duration;

use crate::servers::{self, Server, proxy};
use crate::support::{User, exit_code, output_text, terminate};

async fn assert_works(server: &Server) {
    let address = proxy::with_latency(server.endpoint.address(), Duration::from_millis(400)).await.unwrap();
    let (near, far) = (User::with_url(&server.url()), User::with_url(&server.url_at(address)));
    let commands = move || {
        let holder = near.start_holder("-k held", "started; exec sleep 1000");
        let results = [
            ("run -k a --wait 1 --expires 15 -- sleep 15", 0),
            ("run -k a -k b -k c -k d -k e -n -- true", 0),
            ("run -k held --wait 10 -- true", 1),
            ("doctor", 0),
        ]
        .map(|(words, expected)| (words, expected, far.lockattr(words).output().unwrap()));
        terminate(holder);
        for (words, expected, output) in results {
            assert_eq!(exit_code(output.status), expected, "{words}: {}", output_text(&output));
        }
        assert_eq!(output_text(&near.lockattr("list --json").output().unwrap()), "[]\n");
    };
    tokio::task::spawn_blocking(commands).await.unwrap();
}

macro_rules! works_on {
    ($($name:ident, $feature:literal: $program:expr;)*) => {$(
        #[cfg(feature = $feature)]
        #[tokio::test]
        async fn $name() {
            assert_works(&Server::start($program).unwrap()).await;
        }
    )*};
}

works_on! {
    redis, "redis": servers::redis::Redis::durable();
    postgres, "postgres": servers::postgres::Postgres::default().migrating();
    mysql, "mysql": servers::mariadb::MariaDb::default().migrating();
    mongodb, "mongodb": servers::mongodb::MongoDb::default();
    etcd, "etcd": servers::etcd::Etcd::standalone().unwrap();
    kubernetes, "kubernetes": servers::kubernetes::Kubernetes::default();
    zookeeper, "zookeeper": servers::zookeeper::ZooKeeper::standalone();
    dynamodb, "dynamodb": servers::dynamodb::Dynoxide;
}
