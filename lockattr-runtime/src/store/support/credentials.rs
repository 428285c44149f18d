//! Credentials that a store fetches from the application, for each new connection or when the server rejects the
//! previous ones. So they may change while the program runs.
//!
//! Invariant: no debug output shows them.

use std::collections::VecDeque;
use std::fmt;
use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, RefUnwindSafe, UnwindSafe, catch_unwind};
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use tokio::time::timeout;

use crate::rt::future::BoxFuture;
use crate::rt::sync::Mutex;
use crate::time::Moment;

/// How long the application's callback may take.
const PROVIDER_TIMEOUT: Duration = Duration::from_secs(5);
/// A role that really lacks a permission must not cause a call of the provider for each request.
const USER_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// More than a store opens connections in that time.
const MAX_RECENT_USERS: usize = 32;

/// The username and password for a new connection.
///
/// ```
/// # extern crate lockattr_runtime as lockattr;
/// use lockattr::store::Credentials;
///
/// let both = Credentials::new("ann", "secret");
/// // Uses the username from the URL.
/// let token = Credentials::password("secret");
/// assert!(!format!("{both:?} {token:?}").contains("secret"));
/// ```
#[derive(Clone, PartialEq, Eq)]
pub struct Credentials {
    user: Option<String>,
    password: String,
    pub(crate) session_token: Option<String>,
}

impl Credentials {
    /// Creates credentials from a username and a password.
    #[must_use]
    pub fn new(user: impl Into<String>, password: impl Into<String>) -> Self {
        Self { user: Some(user.into()), password: password.into(), session_token: None }
    }

    /// Creates credentials from a password or token, keeping the username from the URL or options.
    #[must_use]
    pub fn password(password: impl Into<String>) -> Self {
        Self { user: None, password: password.into(), session_token: None }
    }

    /// Adds the token of temporary AWS credentials, whose username is the access key ID. Only S3 and DynamoDB use it.
    #[must_use]
    pub fn session_token(self, token: impl Into<String>) -> Self {
        Self { session_token: Some(token.into()), ..self }
    }

    pub(crate) fn user_and_password(&self) -> (Option<&str>, &str) {
        (self.user.as_deref(), &self.password)
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Credentials")
    }
}

/// The application's callback that supplies credentials.
#[derive(Clone)]
pub(crate) struct CredentialsProvider {
    inner: Arc<Provider>,
    /// What to append to the error of a rejected login.
    pub(super) login_note: Arc<Mutex<String>>,
}

struct Provider {
    call: Box<dyn Fn() -> BoxFuture<'static, Result<Credentials, String>> + Send + Sync>,
    /// The users that the calls since the last check have named, ending with the latest. A provider may create one for
    /// each call, and those do not replace each other.
    users: Mutex<VecDeque<Option<String>>>,
    next_user_check: tokio::sync::Mutex<Moment>,
}

// These impls make options with a provider usable across `catch_unwind`, like options without one. The callback's state
// after a panic is the application's concern.
impl UnwindSafe for CredentialsProvider {}
impl RefUnwindSafe for CredentialsProvider {}

impl CredentialsProvider {
    pub(crate) fn new<F, W, E>(provider: F) -> Self
    where
        F: Fn() -> W + Send + Sync + 'static,
        W: Future<Output = Result<Credentials, E>> + Send + 'static,
        E: fmt::Display,
    {
        let inner = Arc::new(Provider {
            call: Box::new(move || {
                let future = provider();
                Box::pin(async move { future.await.map_err(|error| error.to_string()) })
            }),
            users: Mutex::default(),
            next_user_check: tokio::sync::Mutex::default(),
        });
        Self { inner, login_note: Arc::default() }
    }

    /// Adds what `provider` knows about its credentials to the `reason` for which a server has rejected them.
    pub(crate) fn explain_rejection(provider: Option<&Self>, reason: String) -> String {
        reason + &provider.map_or_default(|provider| provider.login_note.lock().clone())
    }

    /// Whether the provider now names a user other than `denied`. A secrets manager revokes the permissions of a user
    /// that it has replaced, but leaves its sessions open.
    pub(crate) async fn has_replaced(&self, denied: Option<&str>) -> bool {
        let mut next_check = self.inner.next_user_check.lock().await;
        if *next_check <= Moment::now() {
            *next_check = Moment::now() + USER_CHECK_INTERVAL;
            // After a failure, the last known user stands. Requests that have waited for it do not call again.
            self.fetch().await.ok();
            self.keep_last_users(1);
            *next_check = Moment::now() + USER_CHECK_INTERVAL;
        }
        let users = self.inner.users.lock();
        users.back().is_some_and(Option::is_some) && users.iter().all(|user| user.as_deref() != denied)
    }

    fn keep_last_users(&self, count: usize) {
        let mut users = self.inner.users.lock();
        let surplus = users.len().saturating_sub(count);
        users.drain(..surplus);
    }

    /// Calls the provider. If it fails, panics or times out, returns an error message.
    pub(crate) async fn fetch(&self) -> Result<Credentials, String> {
        let mut future = None;
        // An uncaught panic would kill the connecting task without reporting why.
        let result = poll_fn(|cx| {
            let poll = || future.get_or_insert_with(|| (self.inner.call)()).as_mut().poll(cx);
            catch_unwind(AssertUnwindSafe(poll))
                .map_or_else(|panic| Poll::Ready(Err(panic)), |poll| poll.map(Ok))
        });
        match timeout(PROVIDER_TIMEOUT, result).await {
            Ok(Ok(Ok(credentials))) => {
                self.inner.users.lock().push_back(credentials.user.clone());
                self.keep_last_users(MAX_RECENT_USERS);
                Ok(credentials)
            }
            Ok(Ok(Err(why))) => Err(format!("the credentials provider failed: {why}")),
            Ok(Err(_)) => Err("the credentials provider panicked".to_owned()),
            Err(_) => Err("the credentials provider did not return within five seconds".to_owned()),
        }
    }
}

impl fmt::Debug for CredentialsProvider {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("CredentialsProvider")
    }
}

#[cfg(all(test, feature = "mongodb-core"))]
mod tests {
    use std::future::Ready;

    use super::*;
    use crate::error::LockError;
    use crate::store::MongoDbOptions;

    #[tokio::test]
    async fn users_that_are_created_for_each_call_do_not_replace_each_other() {
        let provider = CredentialsProvider::new(|| async {
            Ok::<_, String>(Credentials::new(crate::lease::random_uuid().to_string(), "secret"))
        });
        assert!(provider.has_replaced(Some("revoked")).await);
        let first = provider.fetch().await.unwrap();
        provider.fetch().await.unwrap();
        *provider.inner.next_user_check.lock().await = Moment::NEVER;
        assert!(!provider.has_replaced(first.user.as_deref()).await);
    }

    #[tokio::test]
    async fn a_panicking_provider_is_reported_in_the_connect_error() {
        async fn panics_when_polled() -> Result<Credentials, String> {
            panic!("the vault is gone")
        }
        fn panics_when_called() -> Ready<Result<Credentials, String>> {
            panic!("the vault is gone")
        }
        for options in [
            MongoDbOptions::new().credentials(panics_when_polled),
            MongoDbOptions::new().credentials(panics_when_called),
        ] {
            // Nothing listens there.
            let error = options.connect("mongodb://127.0.0.1:1/app").await.unwrap_err();
            assert!(error.to_string().contains("provider panicked"), "{error}");
            assert!(matches!(error, LockError::Store { source, .. } if !source.is_unknown()));
        }
    }
}
