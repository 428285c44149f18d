//! Connects to one host. The driver looks its name up and waits for the first address without a limit, so if that takes
//! long, each address is tried beside it.

use std::io;
use std::pin::pin;
use std::time::Duration;

use sqlx::{Connection as _, Error};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::driver::{Options, SqlDriver};
use super::login_log::relay_warnings;
use crate::store::support::dns;

/// The default timeout for one host. It allows for a login over TLS, which takes up to nine round trips.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Long enough that a healthy server usually sees only one login.
const FALLBACK_DELAY: Duration = Duration::from_secs(2);
const DELAY_BETWEEN_ADDRESSES: Duration = Duration::from_millis(250);

/// The connection, or `None` if the host is read-only.
type Login<DB> = Result<Option<<DB as sqlx::Database>::Connection>, Error>;

enum Event<DB: SqlDriver> {
    ByName(Login<DB>),
    ByAddress(Login<DB>),
    Resolved(Result<dns::Answer, String>),
}

/// Returns `None` after `limit`, which does not count the time of a slow DNS lookup.
pub(super) async fn connect<DB: SqlDriver>(
    options: &Options<DB>,
    must_be_writable: bool,
    limit: Duration,
) -> Option<Login<DB>> {
    let (started, mut events) = (Instant::now(), JoinSet::<Event<DB>>::new());
    let by_name = log_in::<DB>(options.clone(), must_be_writable);
    let Some(host) = DB::host_to_resolve(options) else {
        return timeout_at(started + limit, by_name).await.ok();
    };

    let resolve_after = |delay| {
        let host = host.to_owned();
        async move {
            sleep(delay).await;
            Event::Resolved(dns::resolve(&host).await)
        }
    };

    events.spawn(async { Event::ByName(by_name.await) });
    events.spawn(resolve_after(Duration::ZERO));

    // The first lookup has its own timeout.
    let mut deadline = None;
    // A better explanation than a timeout.
    let mut failure = None;

    loop {
        let event = match deadline {
            Some(deadline) => timeout_at(deadline, events.join_next()).await.ok().flatten(),
            None => events.join_next().await,
        };
        let Some(Ok(event)) = event else { return failure };

        match event {
            Event::ByName(login) | Event::ByAddress(login @ Ok(Some(_))) => return Some(login),
            Event::ByAddress(Err(Error::Io(error))) if error.kind() != io::ErrorKind::InvalidData => {}
            Event::ByAddress(login) => failure = Some(login),
            Event::Resolved(Err(why)) => {
                failure = Some(Err(io::Error::other(why).into()));
                deadline.get_or_insert(started + limit);
            }
            Event::Resolved(Ok(dns::Answer { addresses, delay })) => {
                let is_slow_server = deadline.is_none() && addresses.len() == 1 && delay.is_zero();
                let fallbacks = addresses
                    .iter()
                    .filter(|_| !is_slow_server)
                    .filter_map(|to| DB::with_ip(options, to.ip()));
                for (options, position) in fallbacks.zip(0..) {
                    events.spawn(async move {
                        sleep_until(started + FALLBACK_DELAY).await;
                        sleep(DELAY_BETWEEN_ADDRESSES * position).await;
                        Event::ByAddress(log_in::<DB>(options, must_be_writable).await)
                    });
                }

                deadline.get_or_insert(started + limit + delay);
                // A long `connect_timeout` must not delay a failover that changes the name's address.
                events.spawn(resolve_after(CONNECT_TIMEOUT));
            }
        }
    }
}

async fn log_in<DB: SqlDriver>(options: Options<DB>, must_be_writable: bool) -> Login<DB> {
    let mut connection = relay_warnings(pin!(DB::Connection::connect_with(&options))).await?;
    if let Some(setup) = DB::SESSION_SETUP
        && let Err(error) = DB::fetch(&mut connection, setup.to_owned()).await
        && !error.as_database_error().is_some_and(DB::is_harmless_setup_error)
    {
        return Err(error);
    }
    if let Some(query) = DB::IS_WRITABLE_QUERY.filter(|_| must_be_writable)
        && DB::fetch(&mut connection, query.to_owned()).await?.is_empty()
    {
        connection.close().await.ok();
        return Ok(None);
    }
    Ok(Some(connection))
}
