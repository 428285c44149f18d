//! Signs and sends the requests for one table.
//!
//! Invariant: nothing here repeats a write that may have been applied.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use http_body_util::{BodyExt as _, Limited};
use object_store::RetryConfig;
use object_store::aws::{AmazonS3Builder, AwsAuthorizer, AwsCredentialProvider};
use object_store::client::{HttpClient, HttpConnector as _, HttpRequest, ReqwestConnector};
use serde_json::{Value, json};
use tokio::sync::oneshot;

use super::codec::Reading;
use super::error::Rejection;
use super::url::Url;
use crate::error::StoreError;
use crate::lease::random_uuid;
use crate::rt::future::run_unless_interrupted;
use crate::store::adapter::cells::run_in_background;
use crate::store::rules::server_clock::ServerClock;
use crate::store::support::aws::credentials::{self, CachedCallback};
use crate::store::support::aws::http::{client_options, header, root_cause, secrets_of, transport_error};
use crate::store::support::credentials::CredentialsProvider;
use crate::time::Moment;

/// A page of a scan has a megabyte, before JSON's escapes.
const MAX_RESPONSE_BYTES: usize = 16 << 20;
const MAX_READ_RETRIES: u32 = 6;
const REJECTED_KEY_DELAY: Duration = Duration::from_millis(50);

pub(super) struct Connection {
    http: HttpClient,
    endpoint: String,
    region: String,
    table: String,
    create_command: String,
    provider: AwsCredentialProvider,
    callback: Option<Arc<CachedCallback>>,
    pub(super) clock: ServerClock,
    process_id: u32,
    /// Whether the latest response has rejected the access key.
    was_key_rejected: AtomicBool,
}

pub(super) struct Response {
    pub(super) body: Result<Value, Rejection>,
    pub(super) reading: Option<Reading>,
}

impl Connection {
    /// Sends no request.
    pub(super) fn new(url: &Url, callback: Option<CredentialsProvider>) -> Result<Arc<Self>, String> {
        let region = url.region()?;
        let options = client_options(&url.access)?;
        let callback = callback.map(|callback| CachedCallback::new(url.access.service, callback));
        let for_credentials = AmazonS3Builder::new()
            .with_bucket_name("unused")
            .with_region(region)
            .with_client_options(options.clone())
            .with_retry(RetryConfig { max_retries: 0, ..RetryConfig::default() });

        Ok(Arc::new(Self {
            provider: credentials::provider(for_credentials, &url.access, callback.clone())?,
            http: ReqwestConnector::default()
                .connect(&options)
                .map_err(|error| url.access.client_error(&error))?,
            endpoint: url.endpoint()? + "/",
            region: region.to_owned(),
            table: url.table.clone(),
            create_command: url.create_command()?,
            callback,
            clock: ServerClock::default(),
            process_id: std::process::id(),
            was_key_rejected: AtomicBool::new(false),
        }))
    }

    pub(super) fn explain(&self, rejection: &Rejection, action: &str) -> StoreError {
        rejection.to_store_error(action, &self.create_command)
    }

    /// Sends a request that changes nothing.
    pub(super) async fn read(
        self: &Arc<Self>,
        action: &'static str,
        body: Value,
    ) -> Result<(Value, Reading), StoreError> {
        let Response { body, reading } = self.send(action, body).await?;
        let body = body.map_err(|rejection| self.explain(&rejection, action))?;
        let undated = || {
            StoreError::refused("the response has no `Date` header; check any proxy before the server")
                .lasting()
        };
        Ok((body, reading.ok_or_else(undated)?))
    }

    /// Like [`read`](Self::read), for the requests that no locker repeats. It waits for up to five seconds in all.
    pub(super) async fn read_with_retries(
        self: &Arc<Self>,
        action: &'static str,
        body: &Value,
    ) -> Result<(Value, Reading), StoreError> {
        for retry in 0..MAX_READ_RETRIES {
            match self.read(action, body.clone()).await {
                Err(error) if error.retry_after().is_some() || (error.is_retryable() && retry == 0) => {}
                result => return result,
            }
            let delay = Duration::from_millis(50 + u64::from(random_uuid().as_bytes()[0]) / 8) * (1 << retry);
            run_in_background(async move {
                tokio::time::sleep(delay).await;
                Ok(())
            })
            .await?;
        }
        self.read(action, body.clone()).await
    }

    /// Runs in the background, so that the connection does not depend on the caller's runtime.
    pub(super) async fn send(
        self: &Arc<Self>,
        action: &'static str,
        mut body: Value,
    ) -> Result<Response, StoreError> {
        if self.process_id != std::process::id() {
            return Err(StoreError::refused(
                "this process was forked after the store was opened; open it again in the child",
            ));
        }

        body["TableName"] = json!(self.table);
        let connection = Arc::clone(self);
        let (_caller, mut caller_gone) = oneshot::channel::<()>();
        run_in_background(async move {
            let mut is_repeat = false;
            loop {
                // This fills the cache of credentials even if the caller gives up.
                let request = connection.sign(action, &body).await?;
                // Otherwise the connections of abandoned requests would pile up while the server hangs.
                let response =
                    run_unless_interrupted(&mut caller_gone, pin!(connection.execute(request))).await;
                let response = response.map_err(|_| StoreError::unknown("the request was cancelled"))??;

                // AWS now and then rejects a valid key, which would end a listing, a connect or an election. Only the
                // first rejection in a row is repeated, so that a wrong key does not slow down every request.
                let is_rejected = response.body.as_ref().is_err_and(Rejection::is_unrecognized_key);
                let was_rejected = connection.was_key_rejected.swap(is_rejected, Ordering::Relaxed);
                if !is_rejected || was_rejected || is_repeat {
                    return Ok(response);
                }

                is_repeat = true;
                tokio::time::sleep(REJECTED_KEY_DELAY).await;
            }
        })
        .await
    }

    async fn sign(&self, action: &str, body: &Value) -> Result<HttpRequest, StoreError> {
        let credential = credentials::get(&self.provider).await?;
        let mut request = http::Request::post(&self.endpoint)
            .header("content-type", "application/x-amz-json-1.0")
            .header("x-amz-target", format!("DynamoDB_20120810.{action}"))
            .body(body.to_string().into())
            .map_err(StoreError::refused)?;
        let authorizer = AwsAuthorizer::new(&credential, "dynamodb", &self.region);
        authorizer.try_authorize(&mut request, None).map_err(StoreError::refused)?;
        Ok(request)
    }

    async fn execute(&self, request: HttpRequest) -> Result<Response, StoreError> {
        let secrets = secrets_of(request.headers());
        let (sent, sent_wall) = (Moment::now(), SystemTime::now());
        let (head, body) =
            self.http.execute(request).await.map_err(|error| transport_error(&error))?.into_parts();
        let bytes = Limited::new(body, MAX_RESPONSE_BYTES).collect().await;
        let bytes = bytes.map_err(|error| StoreError::unknown(root_cause(&*error)))?.to_bytes();
        let body = serde_json::from_slice::<Value>(&bytes).unwrap_or_default();

        // Any other response may come from a proxy, with a clock of its own.
        let is_dated_by_server = body.is_object() && !head.status.is_server_error();
        let date = header(&head.headers, "date").and_then(|date| httpdate::parse_http_date(date).ok());
        let reading = date.filter(|_| is_dated_by_server).map(|date| Reading { date, sent, sent_wall });
        if let Some(Reading { date, .. }) = reading {
            self.clock.adjust_to_response_date(date, sent_wall, SystemTime::now());
        }

        if head.status.is_success() {
            let response = body.is_object().then_some(Response { body: Ok(body), reading });
            return response
                .ok_or_else(|| StoreError::unknown("the response is not JSON; check the endpoint"));
        }
        let rejection = Rejection::new(head.status.as_u16(), &body, &secrets);
        if let (true, Some(callback)) = (rejection.is_about_credentials(), &self.callback) {
            callback.expire();
        }
        Ok(Response { body: Err(rejection), reading })
    }
}
