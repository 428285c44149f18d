//! Sends requests, and matches responses to them by a random reply subject.
//!
//! The driver's own subjects come from a generator that a snapshot copies, so restored processes would accept each other's
//! responses. A subscription per request would exceed an account's `max_subscriptions` under load.

use std::collections::HashMap;
use std::mem::DropGuard;
use std::sync::Arc;

use async_nats::client::PublishError;
use async_nats::{Client, HeaderMap, Message, Subscriber};
use futures_util::StreamExt as _;
use tokio::sync::oneshot;
use tokio::task::AbortHandle;

use crate::error::StoreError;
use crate::lease::random_uuid;
use crate::rt::sync::Mutex;

/// The requests that await a response, by their reply subject.
type Pending = Arc<Mutex<HashMap<String, oneshot::Sender<Message>>>>;

pub(super) struct Inbox {
    prefix: String,
    pending: Pending,
    /// Its subscription keeps the connection open until it is aborted.
    pub(super) task: AbortHandle,
}

impl Inbox {
    pub(super) async fn subscribe(client: &Client) -> Result<Self, StoreError> {
        let prefix = new_subject(client);
        let responses = client.subscribe(format!("{prefix}.*")).await.map_err(StoreError::refused)?;
        let pending = Pending::default();
        let task = tokio::spawn(deliver(responses, Arc::clone(&pending))).abort_handle();
        Ok(Self { prefix, pending, task })
    }

    /// Waits for the response without a limit.
    pub(super) async fn request(
        &self,
        client: &Client,
        subject: String,
        headers: HeaderMap,
        body: Vec<u8>,
    ) -> Result<Message, PublishError> {
        let reply = format!("{}.{}", self.prefix, random_uuid().simple());
        let (sender, response) = oneshot::channel();
        self.pending.lock().insert(reply.clone(), sender);
        let reply = DropGuard::new(reply, |reply| _ = self.pending.lock().remove(&reply));

        client.publish_with_reply_and_headers(subject, String::clone(&reply), headers, body.into()).await?;
        Ok(response.await.expect("only a delivery removes the sender while the request lasts"))
    }
}

/// A subject below the user's inbox prefix that no copy of this process uses.
pub(in crate::store::backend::nats) fn new_subject(client: &Client) -> String {
    format!("{}{}", client.new_inbox(), random_uuid().simple())
}

async fn deliver(mut responses: Subscriber, pending: Pending) {
    while let Some(response) = responses.next().await {
        // Any other response is late, or is for a copy of this process.
        if let Some(sender) = pending.lock().remove(response.subject.as_str()) {
            sender.send(response).ok();
        }
    }
}
