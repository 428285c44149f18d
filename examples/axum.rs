//! An axum service with a custom error type: 409 while the account is locked, 500 if the lock was lost, and 503
//! during shutdown.
#![expect(clippy::print_stdout, reason = "it talks to a person")]

use std::error::Error;
use std::net::SocketAddr;
use std::time::Duration;

use axum::extract::Path;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::{Router, routing};
use lockattr::{LockError, Locker, distributed_lock, store::MemoryStore};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

/// The service's error type.
enum Failure {
    Lock(LockError),
}

impl From<LockError> for Failure {
    fn from(error: LockError) -> Self {
        Self::Lock(error)
    }
}

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        let Self::Lock(error) = self;
        // The message names the holder's host and process, so keep it from the client.
        eprintln!("{error}");
        let status = StatusCode::from_u16(error.http_status()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        let text = match status {
            StatusCode::CONFLICT => "another request is at work on this account; try again",
            StatusCode::SERVICE_UNAVAILABLE => "this is not possible at the moment; try again later",
            _ => "the work was stopped; look at the account before you try again",
        };
        (status, text).into_response()
    }
}

/// The attribute goes on the handler itself. With `finish`, a withdrawal outlives a client that disconnects, and
/// `max_hold` ends one that hangs.
#[distributed_lock(key = "account:{id}", expires = 3, on_cancel = finish, max_hold = 30)]
async fn withdraw(Path(id): Path<u32>) -> Result<String, Failure> {
    tokio::time::sleep(Duration::from_secs(3)).await;
    Ok(format!("withdrawn from {id}"))
}

/// Sends a request, and returns the status line and body of the response.
async fn post(address: SocketAddr, path: &str) -> Result<String, Box<dyn Error>> {
    let mut stream = TcpStream::connect(address).await?;
    let request = format!("POST {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await?;
    let (head, text) = answer.split_once("\r\n\r\n").ok_or("this is no answer")?;
    Ok(format!("{}: {text}", head.lines().next().unwrap_or_default()))
}

/// Force-releases an account's lock, as an operator might.
async fn take_away(locker: &Locker, key: &str) -> Result<(), LockError> {
    loop {
        if let Some(record) = locker.inspect(key).await? {
            println!(
                "the lock of {key} was taken away: {:?}",
                locker.force_release(key, record.token).await?
            );
            return Ok(());
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let locker = Locker::new(MemoryStore::new());
    lockattr::install(locker.clone());
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?;
    let app = Router::new().route("/accounts/{id}/withdraw", routing::post(withdraw));
    tokio::spawn(async { axum::serve(listener, app).await });

    let (one, two, other, taken) = tokio::join!(
        post(address, "/accounts/7/withdraw"),
        post(address, "/accounts/7/withdraw"),
        post(address, "/accounts/8/withdraw"),
        take_away(&locker, "account:8"),
    );
    taken?;
    let mut same = [one?, two?];
    same.sort();
    println!("{}\n{}\n{}", same[0], same[1], other?);

    lockattr::shutdown(Duration::from_secs(1)).await;
    println!("{}", post(address, "/accounts/7/withdraw").await?);
    Ok(())
}
