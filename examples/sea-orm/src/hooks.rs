//! The same transfer, with locks that only the hooks of the entity take.
//!
//! This is for applications that save rows in too many places. A common recipe locks in `before_save` and unlocks in
//! `after_save`. It releases the lock before the commit, and never if the statement fails. Here the unit of work
//! around the transaction keeps the lock until the transaction has ended, in whatever way.
//!
//! The price: rows are read before they are locked, so the hook refuses to save stale ones, and the transfer starts
//! again. Locks are taken one by one inside a transaction, while their holders may wait for that transaction. So rows
//! are saved in the order of their ids, and the hook soon gives up, and the transfer starts again.

use std::time::{Duration, Instant};

use sea_orm::{ActiveModelTrait as _, DbErr, EntityTrait as _, IntoActiveModel as _, Set};

use crate::{Bank, Error, Outcome, account};

const RETRY_TIMEOUT: Duration = Duration::from_secs(60);

/// Moves money. Tries for up to a minute, until both accounts are free and stay unchanged.
///
/// # Errors
///
/// When the database or a lock fails.
pub async fn transfer(bank: &Bank, from: i64, to: i64, cents: i64) -> Result<Outcome, Error> {
    if from == to {
        return Ok(Outcome::SameAccount);
    }
    let end = Instant::now() + RETRY_TIMEOUT;
    loop {
        match lockattr::unit(attempt(bank, from, to, cents)).await? {
            Err(DbErr::Custom(why))
                if [account::STALE, account::BUSY].contains(&&*why) && Instant::now() < end => {}
            done => return Ok(done?),
        }
    }
}

/// Runs one transaction. The unit around it keeps the locks of the hooks until the transaction is over.
async fn attempt(bank: &Bank, from: i64, to: i64, cents: i64) -> Result<Outcome, DbErr> {
    let transaction = bank.begin().await?;
    let mut changes = [(from, -cents), (to, cents)];
    changes.sort_unstable();
    for (id, change) in changes {
        let found = account::Entity::find_by_id(id).one(&transaction).await?;
        let account = found.ok_or_else(|| DbErr::RecordNotFound(account::key(id)))?;
        let balance = account.cents + change;
        if balance < 0 {
            return Ok(Outcome::NotEnough);
        }
        let mut account = account.into_active_model();
        account.cents = Set(balance);
        account.update(&transaction).await?;
    }
    transaction.commit().await?;
    Ok(Outcome::Moved)
}
