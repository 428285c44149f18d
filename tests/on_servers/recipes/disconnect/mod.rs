//! A client disconnects, or a timeout layer gives up, between a payment's charge and its record.

mod shutdown;

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::SeqCst};
use std::time::Duration;

use axum::middleware::from_fn;
use axum::routing::post;
use lockattr::testing::isolate;
use lockattr::{LockError, distributed_lock};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::SetOnce;

include!("guide.rs");

const LONG_WAIT: Duration = Duration::from_secs(60);

#[derive(Default)]
struct Order {
    charges: AtomicU32,
    is_paid: AtomicBool,
    charged: SetOnce<()>,
    /// The payment provider's response, which the test holds back.
    confirmed: SetOnce<()>,
    timed_out: SetOnce<()>,
    /// The server has dropped the future of a request.
    dropped: SetOnce<()>,
}

impl Order {
    async fn charge_then_record(&self) {
        if !self.is_paid.load(SeqCst) {
            self.charges.fetch_add(1, SeqCst);
            _ = self.charged.set(());
            self.confirmed.wait().await;
            self.is_paid.store(true, SeqCst);
        }
    }

    #[distributed_lock(key = "order", wait = 60)]
    async fn pay(&self) -> Result<(), LockError> {
        self.charge_then_record().await;
        Ok(())
    }

    async fn pay_with_guard(&self) -> Result<(), LockError> {
        let _guard = lockattr::installed().unwrap().lock("order").wait(LONG_WAIT).await?;
        self.charge_then_record().await;
        Ok(())
    }

    #[distributed_lock(key = "order", max_hold = 2)]
    async fn pay_with_max_hold(&self) -> Result<(), LockError> {
        self.charge_then_record().await;
        Ok(())
    }
}

type Shared = State<Arc<Order>>;

fn routes(order: &Arc<Order>) -> Router {
    Router::new()
        .route("/attribute", post(async |order: Shared| order.pay().await.unwrap()))
        .route("/guard", post(async |order: Shared| order.pay_with_guard().await.unwrap()))
        .route("/max-hold", post(async |order: Shared| _ = order.pay_with_max_hold().await))
        .with_state(Arc::clone(order))
}

fn spawning(app: Router) -> Router {
    spawn_requests(app, watch::Sender::new(()))
}

/// Adds a timeout layer that fires when the test says so, and only for the first request.
fn with_timeout(app: Router, order: &Arc<Order>) -> Router {
    let timeout = async |order: Shared, request: Request, next: Next| {
        let is_first = !order.timed_out.initialized();
        tokio::select! {
            response = next.run(request) => Ok(response),
            () = order.timed_out.wait(), if is_first => Err(StatusCode::GATEWAY_TIMEOUT),
        }
    };
    app.layer(from_fn_with_state(Arc::clone(order), timeout))
}

/// Adds a layer that reports when the server has noticed a disconnect.
fn with_drop_report(app: Router, order: &Arc<Order>) -> Router {
    struct Report(Arc<Order>);
    impl Drop for Report {
        fn drop(&mut self) {
            _ = self.0.dropped.set(());
        }
    }

    let report = async |State(order): Shared, request: Request, next: Next| {
        let _report = Report(order);
        next.run(request).await
    };
    app.layer(from_fn_with_state(Arc::clone(order), report))
}

async fn start(app: Router) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async { axum::serve(listener, app).await });
    address
}

async fn send(address: SocketAddr, path: &str) -> TcpStream {
    let mut stream = TcpStream::connect(address).await.unwrap();
    let request = format!("POST {path} HTTP/1.1\r\nhost: shop\r\nconnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();
    stream
}

async fn assert_status(mut stream: TcpStream, status: u16) {
    let mut response = String::new();
    stream.read_to_string(&mut response).await.unwrap();
    assert!(response.starts_with(&format!("HTTP/1.1 {status}")), "{response}");
}

/// Returns once the server has dropped a request that has charged the order.
async fn disconnect_after_charge(address: SocketAddr, path: &str, order: &Order) {
    let client = send(address, path).await;
    order.charged.wait().await;
    drop(client);
    order.dropped.wait().await;
}

async fn charges_after_retry(address: SocketAddr, path: &str, order: &Order) -> u32 {
    order.confirmed.set(()).unwrap();
    assert_status(send(address, path).await, 200).await;
    order.charges.load(SeqCst)
}

async fn charges_after_disconnect(path: &str, add_layer: fn(Router) -> Router) -> u32 {
    let _locks = isolate();
    let order = Arc::<Order>::default();
    let address = start(with_drop_report(add_layer(routes(&order)), &order)).await;

    disconnect_after_charge(address, path, &order).await;
    charges_after_retry(address, path, &order).await
}

#[tokio::test]
async fn a_function_that_borrows_charges_once() {
    assert_eq!(charges_after_disconnect("/attribute", spawning).await, 1);
    assert_eq!(charges_after_disconnect("/attribute", |app| app).await, 2, "the control");
}

#[tokio::test]
async fn a_handler_with_a_guard_charges_once() {
    assert_eq!(charges_after_disconnect("/guard", spawning).await, 1);
    assert_eq!(charges_after_disconnect("/guard", |app| app).await, 2, "the control");
}

async fn charges_after_timeout(add_layers: fn(Router, &Arc<Order>) -> Router) -> u32 {
    let _locks = isolate();
    let order = Arc::<Order>::default();
    let address = start(add_layers(routes(&order), &order)).await;

    let client = send(address, "/attribute").await;
    order.charged.wait().await;
    order.timed_out.set(()).unwrap();
    assert_status(client, 504).await;
    charges_after_retry(address, "/attribute", &order).await
}

#[tokio::test]
async fn a_timeout_layer_must_be_added_afterwards() {
    assert_eq!(charges_after_timeout(|app, order| with_timeout(spawning(app), order)).await, 1);
    assert_eq!(charges_after_timeout(|app, order| spawning(with_timeout(app, order))).await, 2);
}

#[tokio::test]
async fn a_hung_request_keeps_its_key_unless_it_has_max_hold() {
    for (path, has_max_hold) in [("/max-hold", true), ("/attribute", false)] {
        let locks = isolate();
        let order = Arc::<Order>::default();
        let running = watch::Sender::new(());
        let app = spawn_requests(routes(&order), running.clone());
        disconnect_after_charge(start(with_drop_report(app, &order)).await, path, &order).await;

        if has_max_hold {
            running.closed().await;
            locks.lock("order").wait(LONG_WAIT).run(async |_| ()).await.unwrap();
        } else {
            assert!(locks.lock("order").await.unwrap_err().is_busy());
            assert!(!running.is_closed());
        }
    }
}

#[tokio::test]
async fn a_panic_responds_with_500_and_releases_the_lock() {
    async fn fail() {
        let _guard = lockattr::installed().unwrap().lock("order").await.unwrap();
        panic!("a bug in the handler");
    }

    let locks = isolate();
    let running = watch::Sender::new(());
    let address = start(spawn_requests(Router::new().route("/", post(fail)), running.clone())).await;

    assert_status(send(address, "/").await, 500).await;
    running.closed().await;
    // Shorter than the lease, which would free the key too.
    locks.lock("order").wait(Duration::from_secs(20)).run(async |_| ()).await.unwrap();
}

#[tokio::test]
async fn the_handler_runs_in_the_span_of_an_outer_layer() {
    let _subscriber = tracing::subscriber::set_default(tracing_subscriber::registry());
    let handler = async || match tracing::Span::current().metadata() {
        Some(span) if span.name() == "request" => StatusCode::OK,
        _ => StatusCode::EXPECTATION_FAILED,
    };
    let trace = |request: Request, next: Next| next.run(request).instrument(tracing::info_span!("request"));
    let address = start(spawning(Router::new().route("/", post(handler))).layer(from_fn(trace))).await;

    assert_status(send(address, "/").await, 200).await;
}
