//! The driver's client, which keeps the password that it was made with.
//!
//! Invariant: a client is replaced only after the server has refused its login and the application gives another one, or
//! after the server has forgotten it, or by `recovery`. Requests on their way end on the client that they began with.

use std::sync::Arc;
use std::time::Duration;

use mongodb::Client;
use mongodb::options::{ClientOptions, Credential, Tls};

use super::seeds::Seeds;
use crate::error::StoreError;
use crate::rt::sync::Mutex;
use crate::store::backend::mongodb::error::{self, BadLogin};
use crate::store::support::credentials::{Credentials, Giver};
use crate::store::support::stall::StallDetector;
use crate::time::Moment;

/// A client stays for so long at least. Otherwise a server that refuses everybody would get ever more connections from an
/// application that gives another password each time.
const STAYS: Duration = Duration::from_secs(1);

/// When the application was asked for user and password, and what it answered.
type Answer = (Moment, Result<Credentials, String>);

pub(crate) struct ClientCache {
    settings: ClientOptions,
    seeds: Seeds,
    giver: Option<Giver>,
    made: Mutex<Option<Arc<Made>>>,
    /// Whether the client is the application's.
    is_borrowed: bool,
    /// The last one. Only one request at a time asks, and makes a client.
    answer: tokio::sync::Mutex<Option<Answer>>,
}

pub(crate) struct Made {
    pub(crate) client: Client,
    pub(crate) stalls: Arc<StallDetector>,
    /// What the application gave for it.
    login: Option<Credentials>,
    at: Moment,
}

impl ClientCache {
    /// Makes none yet, unless the application has given its own.
    pub(crate) fn new(settings: ClientOptions, giver: Option<Giver>, client: Option<Client>) -> Self {
        let made = client
            .map(|client| Arc::new(Made { client, stalls: Arc::default(), login: None, at: Moment::now() }));
        Self {
            settings,
            seeds: Seeds::default(),
            giver,
            is_borrowed: made.is_some(),
            made: Mutex::new(made),
            answer: tokio::sync::Mutex::default(),
        }
    }

    pub(crate) fn hosts(&self) -> Vec<String> {
        self.settings.hosts.iter().map(ToString::to_string).collect()
    }

    pub(crate) fn is_unverified(&self) -> bool {
        matches!(&self.settings.tls, Some(Tls::Enabled(tls)) if tls.allow_invalid_certificates == Some(true))
    }

    /// The most connections to one server. Ten is the driver's default.
    pub(crate) fn pool_size(&self) -> usize {
        self.settings.max_pool_size.unwrap_or(10) as usize
    }

    fn found(&self) -> Option<Arc<Made>> {
        self.made.lock().clone()
    }

    pub(crate) async fn get(&self) -> Result<Arc<Made>, StoreError> {
        if let Some(made) = self.found() {
            return Ok(made);
        }
        let sent = Moment::now();
        let mut answer = self.answer.lock().await;
        match self.found() {
            Some(made) => Ok(made),
            None => self.make(self.login(&mut answer, sent).await?),
        }
    }

    /// Whether `client` is the current one, and the store's own.
    pub(super) fn is_replaceable(&self, client: &Arc<Made>) -> bool {
        !self.is_borrowed && self.found().is_some_and(|made| Arc::ptr_eq(&made, client))
    }

    /// Creates a client with the same credentials, so that it does not depend on their provider.
    pub(super) fn duplicate(&self, client: &Made) -> Result<Arc<Made>, StoreError> {
        self.build(client.login.clone())
    }

    /// Creates a client with other credentials than those of `refused`, if the provider has any.
    pub(super) async fn with_new_login(&self, refused: &Made) -> Option<Arc<Made>> {
        let sent = Moment::now();
        let login = self.login(&mut *self.answer.lock().await, sent).await.ok()?;
        if login == refused.login { None } else { self.build(login).ok() }
    }

    /// Makes `new` the current client, unless `old` has been replaced already.
    pub(super) fn swap(&self, old: &Arc<Made>, new: Arc<Made>) {
        if let Some(made) = self.made.lock().as_mut().filter(|made| Arc::ptr_eq(made, old)) {
            *made = new;
        }
    }

    /// Whether there is another client by now than the one with this bad login, as a request has found that was `sent` at
    /// that moment.
    pub(crate) async fn replace(
        &self,
        refused: &Arc<Made>,
        why: BadLogin,
        sent: Moment,
    ) -> Result<bool, StoreError> {
        // The store does not know the login of a client that the application has made.
        let may_log_in_again = why == BadLogin::Forgotten && self.settings.credential.is_some();
        if self.giver.is_none() && !may_log_in_again {
            return Ok(false);
        }
        let mut answer = self.answer.lock().await;
        if self.found().is_some_and(|made| !Arc::ptr_eq(&made, refused)) {
            return Ok(true);
        }
        if Moment::now().since(refused.at) < STAYS {
            return Ok(false);
        }
        let login = self.login(&mut answer, sent).await?;
        if login == refused.login && why == BadLogin::Refused {
            return Ok(false);
        }
        self.make(login)?;
        Ok(true)
    }

    /// Asks the application, unless it was asked since the request was `sent`. So a request waits for two answers at most,
    /// however many wait with it.
    async fn login(
        &self,
        last: &mut Option<Answer>,
        sent: Moment,
    ) -> Result<Option<Credentials>, StoreError> {
        let Some(giver) = &self.giver else { return Ok(None) };
        let answer = match last.take() {
            Some((asked, answer)) if asked > sent => (asked, answer),
            _ => (Moment::now(), giver.ask().await),
        };
        last.insert(answer).1.clone().map(Some).map_err(StoreError::refused)
    }

    fn make(&self, login: Option<Credentials>) -> Result<Arc<Made>, StoreError> {
        let made = self.build(login)?;
        *self.made.lock() = Some(Arc::clone(&made));
        Ok(made)
    }

    fn build(&self, login: Option<Credentials>) -> Result<Arc<Made>, StoreError> {
        let mut settings = self.settings.clone();
        self.seeds.apply(&mut settings);
        if let Some(login) = &login {
            let credential = settings.credential.get_or_insert_with(Credential::default);
            let (user, password) = login.parts();
            credential.username = user.map(str::to_owned).or(credential.username.take());
            credential.password = Some(password.to_owned());
            if credential.username.is_none() {
                return Err(StoreError::refused(
                    "the MongoDB credentials have no user; return one from the provider, or add it to the \
                     URL",
                )
                .not_retryable());
            }
        }
        let client = Client::with_options(settings).map_err(|error| error::of_request(&error))?;
        Ok(Arc::new(Made { client, stalls: Arc::default(), login, at: Moment::now() }))
    }

    /// Never drops the client: its tasks stayed in the parent process, and their queues may be locked for ever here. So may
    /// the client itself, which this does not lock.
    pub(crate) fn forget(&mut self) {
        std::mem::forget(self.made.get_mut().take());
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};
    use std::sync::mpsc::channel;

    use super::*;

    #[tokio::test]
    async fn requests_that_wait_together_share_an_answer() {
        let asked = Arc::new(AtomicU32::new(0));
        let counted = Arc::clone(&asked);
        let giver = Giver::new(move || {
            counted.fetch_add(1, Ordering::Relaxed);
            async {
                tokio::task::yield_now().await;
                Err::<Credentials, _>("the vault is sealed")
            }
        });
        let clients = ClientCache::new(ClientOptions::default(), Some(giver), None);
        let get = async || clients.get().await.is_err();
        assert_eq!(tokio::join!(get(), get(), get(), get()), (true, true, true, true));
        // The first had asked before the others came.
        assert_eq!(asked.load(Ordering::Relaxed), 2);
        assert!(get().await);
        assert_eq!(asked.load(Ordering::Relaxed), 3);
    }

    #[test]
    fn a_fork_forgets_a_client_that_a_thread_of_its_parent_had_locked() {
        let mut clients = ClientCache::new(ClientOptions::default(), None, None);
        std::mem::forget(clients.made.lock());
        let (done, is_done) = channel();
        std::thread::spawn(move || {
            clients.forget();
            done.send(()).ok();
        });
        assert!(is_done.recv_timeout(Duration::from_secs(30)).is_ok());
    }
}
