//! A transaction can outlive its client, and its pin keeps the lock until it ends.

use std::time::Duration;

use lockattr::Wait;
use sqlx::postgres::PgConnection;
use sqlx::{AssertSqlSafe, Connection as _, Executor as _};

use super::fixture::{Call, Fixture, before_expiry};
use super::holder::{Action, Holder};
use crate::stores::postgres::server::shared_url;

/// Longer than a release waits for a row lock, so that the release has to be retried.
const PINNED_WAIT: Duration = Duration::from_secs(3);

#[tokio::test]
async fn a_pinned_transaction_keeps_a_dead_holders_lock_until_it_commits() {
    let Fixture { settings, .. } = &Fixture::postgres();
    let mut holder = Holder::start_with(settings, &[Call::Exclusive], Action::Pin).await;
    // This connection stands for the holder's, whose loss the server has not noticed.
    let mut connection = PgConnection::connect(&shared_url()).await.unwrap();
    let mut transaction = connection.begin().await.unwrap();
    transaction.execute(AssertSqlSafe(holder.read("statement").await)).await.unwrap();
    holder.kill();

    let request = Call::Exclusive.request(&settings.connect().await);
    let error = request.clone().wait(PINNED_WAIT).acquire().await.unwrap_err();
    assert!(error.is_retryable() && !error.is_lost(), "{error}");
    transaction.commit().await.unwrap();
    before_expiry(request.wait(Wait::Forever).acquire()).await.unwrap().release().await.unwrap();
}
