//! The entity, with the hook that locks its rows.

use std::sync::OnceLock;
use std::time::Duration;

use lockattr::Locker;
use sea_orm::ActiveValue::{Set, Unchanged};
use sea_orm::entity::prelude::*;

/// The hook's error for a row that was changed after the caller had read it.
pub const STALE: &str = "the row was changed after it was read";
/// The hook's error for a row that another caller has locked.
pub const BUSY: &str = "another caller has locked the row";

static LOCKS: OnceLock<Locker> = OnceLock::new();

/// Sets the locker of all hooks in this process. Without it, nothing is saved.
pub fn lock_with(locker: Locker) {
    LOCKS.set(locker).ok();
}

/// An account.
#[sea_orm::model]
#[derive(Clone, Debug, PartialEq, Eq, DeriveEntityModel)]
#[sea_orm(table_name = "account")]
pub struct Model {
    /// The account's number.
    #[sea_orm(primary_key, auto_increment = false)]
    pub id: i64,
    /// The account's balance.
    pub cents: i64,
    /// How often the row was saved.
    pub version: i64,
}

/// An account's lock key, identical to the attribute's.
#[must_use]
pub fn key(id: i64) -> String {
    lockattr::key!("account:{id}")
}

/// Locks the row for the current unit of work, unless the business layer has locked it already. The lock is released
/// when the unit ends: after the commit or the rollback, no matter which code ends the transaction.
async fn lock(id: i64) -> Result<(), DbErr> {
    let locker =
        LOCKS.get().ok_or_else(|| DbErr::Custom("`account::lock_with` was not called".to_owned()))?;
    // Do not wait for long. This transaction may block the holder of the lock: the holder may wait for the
    // transaction, for a connection of the pool, or for SQLite's write lock. Giving up lets the holder continue.
    match locker.lock(key(id)).wait(Duration::from_millis(200)).in_unit().await {
        Ok(_) => Ok(()),
        Err(error) if error.is_busy() => Err(DbErr::Custom(BUSY.to_owned())),
        Err(error) => Err(DbErr::Custom(error.to_string())),
    }
}

#[async_trait::async_trait]
impl ActiveModelBehavior for ActiveModel {
    async fn before_save<C: ConnectionTrait>(mut self, db: &C, insert: bool) -> Result<Self, DbErr> {
        let (Set(id) | Unchanged(id)) = self.id else { return Ok(self) };
        lock(id).await?;
        if insert {
            self.version = Set(0);
            return Ok(self);
        }
        // The model was read before the row was locked. Nobody else can save the row any more, so the version shows
        // whether the model is stale. Whoever sets columns without having read the row has no version.
        let stale = || DbErr::Custom(STALE.to_owned());
        let row = Entity::find_by_id(id).one(db).await?.ok_or_else(stale)?;
        if let Set(version) | Unchanged(version) = self.version
            && version != row.version
        {
            return Err(stale());
        }
        self.version = Set(row.version + 1);
        Ok(self)
    }

    async fn before_delete<C: ConnectionTrait>(self, _: &C) -> Result<Self, DbErr> {
        let (Set(id) | Unchanged(id)) = self.id else { return Ok(self) };
        lock(id).await?;
        Ok(self)
    }
}
