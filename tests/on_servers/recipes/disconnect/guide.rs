// The web guide's layer, which keeps a disconnect from cancelling a handler.

use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::middleware::{Next, from_fn_with_state};
use axum::{Router, response::Response};
use tokio::sync::watch;
use tracing::Instrument;

/// Runs each request in its own task. `running.closed()` waits until none is left.
fn spawn_requests(app: Router, running: watch::Sender<()>) -> Router {
    app.layer(from_fn_with_state(running, spawn_request))
}

async fn spawn_request(
    State(running): State<watch::Sender<()>>,
    request: Request,
    next: Next,
) -> Result<Response, StatusCode> {
    let receiver = running.subscribe();
    let task = async move {
        let _receiver = receiver;
        next.run(request).await
    };
    tokio::spawn(task.in_current_span()).await.map_err(|error| {
        // The handler has panicked, or the runtime is shutting down.
        tracing::error!("request failed: {error}");
        StatusCode::INTERNAL_SERVER_ERROR
    })
}
