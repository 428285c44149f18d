//! A proxy that routes each script by its first key and never rejects one that spans shards, as Envoy does.

use std::io;

use lockattr::Locker;
use lockattr::store::custom::{Feature, Store as _};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::task::JoinSet;

use super::server::Server;
use crate::servers::proxy;
use crate::servers::redis::NO_GRACE;

/// Reads one RESP value. Returns its bytes, and the strings in it.
pub(super) async fn read_frame(
    from: &mut BufReader<impl tokio::io::AsyncRead + Unpin>,
) -> io::Result<(Vec<u8>, Vec<Vec<u8>>)> {
    let (mut frame, mut strings, mut missing) = (Vec::new(), Vec::new(), 1);
    while missing > 0 {
        let mut line = String::new();
        from.read_line(&mut line).await?;
        frame.extend(line.bytes());
        let (kind, rest) = line.split_at_checked(1).ok_or(io::ErrorKind::UnexpectedEof)?;
        match (kind, rest.trim().parse::<usize>()) {
            ("*" | ">", Ok(length)) => missing += length,
            ("%", Ok(length)) => missing += 2 * length,
            ("$" | "=", Ok(length)) => {
                let mut string = vec![0; length + 2];
                from.read_exact(&mut string).await?;
                frame.extend(&string);
                strings.push(string[..length].to_vec());
            }
            _ => {}
        }
        missing -= 1;
    }
    Ok((frame, strings))
}

async fn route(client: TcpStream, first: TcpStream, second_port: u16, name: &str) -> io::Result<()> {
    let mut client = BufReader::new(client);
    let mut shards = [first, TcpStream::connect(("127.0.0.1", second_port)).await?].map(BufReader::new);
    loop {
        let (request, words) = read_frame(&mut client).await?;
        let response = match &words[0][..] {
            b"HELLO" => format!("%2\r\n+server\r\n+{name}\r\n+mode\r\n+standalone\r\n").into_bytes(),
            b"SUBSCRIBE" => b"-ERR unknown command\r\n".to_vec(),
            _ => {
                let shard = words.get(3).and_then(|key| key.last()).map_or(0, |byte| usize::from(byte % 2));
                shards[shard].write_all(&request).await?;
                read_frame(&mut shards[shard]).await?.0
            }
        };
        client.write_all(&response).await?;
    }
}

/// Returns two shards, and a locker behind a proxy that answers `HELLO` with `name`.
async fn locker_behind_proxy(name: &'static str, arguments: &[&str]) -> ([Server; 2], Locker) {
    let shards = [(); 2].map(|()| Server::start_with_port(arguments));
    let second_port = shards[1].port();
    let forward = move |client, first| route(client, first, second_port, name);
    let address = proxy::start(([127, 0, 0, 1], shards[0].port()).into(), forward).await.unwrap();
    // The shards are new, so this grace period would fail every call if it applied to a proxy.
    let grace = if name == "redis" { 0 } else { 3000 };
    (shards, Locker::connect(&format!("redis://{address}?lockattr_grace={grace}")).await.unwrap())
}

const WITHOUT_INFO: [&str; 3] = ["--rename-command", "INFO", "HIDDEN"];

#[tokio::test]
async fn no_script_spans_the_shards_of_an_unknown_server() {
    for arguments in [&WITHOUT_INFO[..], &[]] {
        let (_shards, locker) = locker_behind_proxy("envoy-redis-proxy", arguments).await;
        let concurrent: JoinSet<_> = (2..200).map(|n| locker.lock(format!("k{n}")).acquire()).collect();
        let _guards: Vec<_> = concurrent.join_all().await.into_iter().map(Result::unwrap).collect();
        let _both = locker.lock_many(["k0", "k1"]).acquire().await.unwrap();
        for n in 0..200 {
            assert!(
                locker.lock(format!("k{n}")).acquire_if_free().await.unwrap().is_none(),
                "k{n} has two holders"
            );
        }
    }
}

#[tokio::test]
async fn redis_without_info_is_not_taken_for_a_proxy() {
    assert!(Server::start(&WITHOUT_INFO).store().await.supports(Feature::AtomicMany));
}

#[tokio::test]
async fn the_self_test_finds_a_sharding_proxy_that_claims_to_be_redis() {
    let (_shards, locker) = locker_behind_proxy("redis", &[]).await;
    let other = Locker::connect(&(locker.location().unwrap() + NO_GRACE)).await.unwrap();
    let report = locker.self_test(&other).await.unwrap();
    assert!(report.failures().count() > 0, "{report}");
}
