// The web guide's middleware, which holds a request's locks until its commit.

use axum::extract::Request;
use axum::http::StatusCode;
use axum::middleware::Next;
use axum::response::Response;

async fn hold_locks(request: Request, next: Next) -> Result<Response, StatusCode> {
    lockattr::unit(next.run(request)).await.map_err(|error| {
        eprintln!("{error}");
        StatusCode::INTERNAL_SERVER_ERROR
    })
}
