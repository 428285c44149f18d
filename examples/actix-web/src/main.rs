//! Send `POST /pay/7` to the printed address, and then SIGTERM. The request times out, and the payment still ends.

use std::time::Duration;

use actix_web::http::StatusCode;
use actix_web::{App, HttpResponse, HttpServer, post, web};
use lockattr::{LockError, Locker, distributed_lock};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{sleep, timeout};

#[distributed_lock(key = "order:{order}", wait = 10, on_cancel = finish, max_hold = 20)]
async fn pay(order: u64) -> Result<(), LockError> {
    println!("charging order {order}");
    sleep(Duration::from_secs(4)).await;
    // `actix_web::rt::spawn` would panic here once the caller is gone.
    let receipt = tokio::spawn(async move { format!("recorded order {order}") });
    println!("{}", receipt.await.expect("the task does not panic"));
    Ok(())
}

#[post("/pay/{order}")]
async fn handler(order: web::Path<u64>) -> HttpResponse {
    HttpResponse::new(match timeout(Duration::from_secs(1), pay(*order)).await {
        Ok(Ok(())) => StatusCode::OK,
        Ok(Err(error)) => {
            StatusCode::from_u16(error.http_status()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR)
        }
        Err(_) => StatusCode::GATEWAY_TIMEOUT,
    })
}

#[actix_web::main]
async fn main() -> anyhow::Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    lockattr::install(Locker::connect("memory:").await?);
    let server = HttpServer::new(|| App::new().service(handler)).bind("127.0.0.1:0")?;
    println!("{}", server.addrs()[0]);

    let server = server.disable_signals().run();
    let handle = server.handle();
    let server = tokio::spawn(server);
    tokio::select! {
        _ = terminate.recv() => {}
        _ = tokio::signal::ctrl_c() => {}
    }
    handle.pause().await;
    // As long as `max_hold`, so that no payment is cut short.
    for held in lockattr::shutdown(Duration::from_secs(20)).await {
        eprintln!("{} is still held", held.locked());
    }
    handle.stop(true).await;
    Ok(server.await??)
}
