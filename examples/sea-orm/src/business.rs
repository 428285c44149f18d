//! The transfer, locked in the business layer, which knows the accounts that it needs.
//!
//! Both accounts are locked together before the transaction begins. So the transaction reads nothing stale and never
//! waits for a lock, and no two transfers can wait for each other.

use lockattr::distributed_lock;
use sea_orm::{ActiveModelTrait as _, ConnectionTrait as _, EntityTrait as _, IntoActiveModel as _, Set};

use crate::{Bank, Error, Outcome, account};

/// Moves money while nobody else works with either account.
///
/// # Errors
///
/// When the database or the lock fails.
#[distributed_lock(keys = ["account:{from}", "account:{to}"], wait = 60, held = lease, locker = bank.locker)]
pub async fn transfer(bank: &Bank, from: i64, to: i64, cents: i64) -> Result<Outcome, Error> {
    if from == to {
        return Ok(Outcome::SameAccount);
    }
    let transaction = bank.begin().await?;
    let source =
        account::Entity::find_by_id(from).one(&transaction).await?.ok_or("there is no such payer")?;
    let target = account::Entity::find_by_id(to).one(&transaction).await?.ok_or("there is no such payee")?;
    if source.cents < cents {
        return Ok(Outcome::NotEnough);
    }
    let changes = [source.cents - cents, target.cents + cents];
    for (account, balance) in [source, target].into_iter().zip(changes) {
        let mut account = account.into_active_model();
        account.cents = Set(balance);
        // The hook finds the row locked already.
        account.update(&transaction).await?;
    }
    if let Some(store) = &bank.postgres {
        // Pin last: if another caller has taken the lock, the transaction cannot commit.
        transaction.execute_unprepared(&store.pin_statement(&lease)?).await?;
    }
    transaction.commit().await?;
    Ok(Outcome::Moved)
}
