// The code of the web services guide.

use std::time::Duration;

use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;

/// `running` is a clone of the sender that `spawn_requests` got.
async fn serve(
    listener: tokio::net::TcpListener,
    app: axum::Router,
    running: watch::Sender<()>,
) -> std::io::Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
    let server = axum::serve(listener, app).with_graceful_shutdown(async { _ = stopped.await });
    let mut server = tokio::spawn(async move {
        _ = server.await;
        // axum does not wait for a request whose client has left.
        running.closed().await;
    });
    tokio::select! {
        _ = terminate.recv() => {}
        _ = tokio::signal::ctrl_c() => {}
    }
    drop(stop);
    // An open event stream never drains.
    let drained = tokio::time::timeout(Duration::from_secs(9), &mut server).await;
    for held in lockattr::shutdown(Duration::from_secs(10)).await {
        eprintln!("{} is still held", held.locked());
    }
    // Requests that held or awaited a lock have yet to respond.
    if drained.is_err() && tokio::time::timeout(Duration::from_secs(1), server).await.is_err() {
        eprintln!("some requests are still open");
    }
    Ok(())
}
