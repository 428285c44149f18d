//! Brief and persistent rejections, from a mock that keeps Leases in memory.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use axum::http::{Method, StatusCode, Uri};
use axum::response::{IntoResponse as _, Response};
use lockattr::{LockBuilder, Locker};
use serde_json::{Value, json};
use tempfile::TempPath;

use super::responses::listen;
use crate::stores::common::{permanent_error, retryable_error};

const SECOND: Duration = Duration::from_secs(1);
const THROTTLED: StatusCode = StatusCode::TOO_MANY_REQUESTS;

#[derive(Default)]
struct State {
    leases: HashMap<String, Value>,
    version: u64,
    /// The status of every response until that instant.
    reject_until: Option<(StatusCode, Instant)>,
    rejected: usize,
}

impl State {
    fn respond(&mut self, method: &Method, path: &str, body: &str) -> Response {
        if let Some((status, _)) = self.reject_until.filter(|(_, until)| Instant::now() < *until) {
            self.rejected += 1;
            let retry_after = (status == THROTTLED).then_some([("retry-after", "1")]);
            return (status, retry_after, "Too many requests, please try again later.").into_response();
        }
        let mut lease: Value = serde_json::from_str(body).unwrap_or_default();
        let name = lease["metadata"]["name"].as_str().or(path.rsplit('/').next()).unwrap().to_owned();
        let stored = self.leases.get(&name).cloned().unwrap_or_default();
        let (status, body) = match *method {
            Method::GET if stored.is_null() => {
                (StatusCode::NOT_FOUND, json!({ "details": { "kind": "leases" } }))
            }
            Method::GET => (StatusCode::OK, stored),
            _ if stored["metadata"]["resourceVersion"] != lease["metadata"]["resourceVersion"] => {
                (StatusCode::CONFLICT, json!({}))
            }
            _ => {
                self.version += 1;
                lease["metadata"]["resourceVersion"] = self.version.to_string().into();
                self.leases.insert(name, lease.clone());
                (StatusCode::OK, lease)
            }
        };
        (status, body.to_string()).into_response()
    }
}

struct Mock {
    url: String,
    state: Arc<Mutex<State>>,
    _kubeconfig: [TempPath; 2],
}

impl Mock {
    async fn start() -> Self {
        let state = Arc::<Mutex<State>>::default();
        let shared = Arc::clone(&state);
        let respond = move |method: Method, uri: Uri, body: String| {
            std::future::ready(shared.lock().unwrap().respond(&method, uri.path(), &body))
        };
        let (url, kubeconfig) = listen(axum::Router::new().fallback(respond), "").await;
        Self { url, state, _kubeconfig: kubeconfig }
    }

    fn reject(&self, status: StatusCode, duration: Duration) {
        self.state.lock().unwrap().reject_until = Some((status, Instant::now() + duration));
    }
}

#[tokio::test]
async fn every_kind_of_call_outlasts_brief_throttling() {
    let mock = Mock::start().await;
    mock.reject(THROTTLED, SECOND);
    let locker = Locker::connect(&mock.url).await.unwrap();
    let ticket = locker.lock("ticket").acquire().await.unwrap().detach().await.unwrap();
    let run = async |request: LockBuilder| request.run(async |_| ()).await;
    mock.reject(THROTTLED, SECOND * 3 / 2);
    tokio::try_join!(
        run(locker.lock("one").expires(SECOND * 5)),
        run(locker.lock("short wait").wait(SECOND / 10)),
        run(locker.lock_many(["a", "b"])),
        run(locker.lock("reader").read(true)),
        run(locker.lock("permit").permits(2)),
        run(locker.lock("daily").once_per(SECOND * 86_400)),
        locker.inspect("ticket"),
        locker.release(&ticket),
    )
    .unwrap();
}

#[tokio::test]
async fn persistent_throttling_is_reported_and_not_retried_early() {
    let mock = Mock::start().await;
    let locker = Locker::connect(&mock.url).await.unwrap();
    mock.reject(THROTTLED, SECOND * 600);
    let started = Instant::now();
    let text = retryable_error(locker.lock("job").acquire().await);
    assert!(text.contains("throttling") && text.contains("FlowSchema"), "{text}");
    let requests = mock.state.lock().unwrap().rejected;
    assert!(requests <= 1 + usize::try_from(started.elapsed().as_secs()).unwrap(), "{requests}");
}

#[tokio::test]
async fn a_401_is_retried_only_within_the_wait() {
    let mock = Mock::start().await;
    mock.reject(StatusCode::UNAUTHORIZED, SECOND * 2);
    Locker::connect_with_retry(&mock.url, SECOND * 20).await.unwrap();
    mock.reject(StatusCode::UNAUTHORIZED, SECOND * 600);
    assert!(permanent_error(Locker::connect(&mock.url).await).contains("401"));
}
