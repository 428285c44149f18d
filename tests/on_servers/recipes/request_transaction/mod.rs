//! Middleware commits a request's write after its handler has returned.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::Duration;

use axum::extract::State;
use axum::middleware::{from_fn, from_fn_with_state};
use axum::{Extension, Router, routing::post};
use futures_util::future::join_all;
use lockattr::distributed_lock;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

include!("guide.rs");

const DEPOSITS: u64 = 8;

type Balance = Arc<AtomicU64>;

#[derive(Clone)]
struct Uncommitted(u64);

#[distributed_lock(key = "account", wait = 60, release = unit, on_error = map(|_| StatusCode::CONFLICT))]
async fn deposit(State(balance): State<Balance>) -> Result<Extension<Uncommitted>, StatusCode> {
    Ok(Extension(Uncommitted(balance.load(SeqCst) + 1)))
}

async fn commit(State(balance): State<Balance>, request: Request, next: Next) -> Response {
    let response = next.run(request).await;

    // The commit's round trip.
    tokio::time::sleep(Duration::from_millis(100)).await;
    balance.store(response.extensions().get::<Uncommitted>().unwrap().0, SeqCst);
    response
}

async fn counted_deposits(surrounds_commit: bool) -> u64 {
    let balance = Balance::default();
    let transaction = from_fn_with_state(Arc::clone(&balance), commit);
    let app = Router::new().route("/", post(deposit)).with_state(Arc::clone(&balance));
    let app = if surrounds_commit {
        app.layer(transaction).layer(from_fn(hold_locks))
    } else {
        app.layer(from_fn(hold_locks)).layer(transaction)
    };

    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async { axum::serve(listener, app).await });

    let request = async |_| {
        let mut stream = TcpStream::connect(address).await.unwrap();
        stream.write_all(b"POST / HTTP/1.1\r\nhost: shop\r\nconnection: close\r\n\r\n").await.unwrap();

        let mut response = String::new();
        stream.read_to_string(&mut response).await.unwrap();
        assert!(response.starts_with("HTTP/1.1 200"), "{response}");
    };
    join_all((0..DEPOSITS).map(request)).await;
    balance.load(SeqCst)
}

#[tokio::test]
async fn no_update_is_lost_if_the_unit_surrounds_the_commit() {
    let _locks = lockattr::testing::isolate();

    assert_eq!(counted_deposits(true).await, DEPOSITS);
    assert!(counted_deposits(false).await < DEPOSITS, "the control loses nothing");
}
