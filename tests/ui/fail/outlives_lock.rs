#![allow(dead_code)]

use std::future::{Future, ready};

use lockattr::{LockError, distributed_lock};

struct Transaction<'a>(&'a ());
struct DatabaseTransaction;
struct PgConnection;
struct AsyncMysqlConnection;
trait Executor<'a> {}
trait PgExecutor<'a> {}
trait GenericClient {}

#[distributed_lock(key = "k")]
async fn borrows(_id: u64, _tx: &mut Transaction<'_>) -> Result<(), LockError> {
    Ok(())
}

#[distributed_lock(key = "k")]
fn borrows_in_a_plain_fn(_tx: &DatabaseTransaction) -> Result<(), LockError> {
    Ok(())
}

#[distributed_lock(key = "k")]
async fn begins() -> Result<Transaction<'static>, LockError> {
    Ok(Transaction(&()))
}

#[distributed_lock(key = "k")]
async fn connection(_db: &mut PgConnection) -> Result<(), LockError> {
    Ok(())
}

#[distributed_lock(key = "k")]
async fn executor(_db: impl Executor<'_>) -> Result<(), LockError> {
    Ok(())
}

#[distributed_lock(key = "k")]
async fn bound<C: GenericClient>(_db: &C) -> Result<(), LockError> {
    Ok(())
}

#[distributed_lock(key = "k")]
async fn where_clause<'a, E>(_db: E) -> Result<(), LockError>
where
    E: PgExecutor<'a>,
{
    Ok(())
}

#[distributed_lock(key = "k")]
async fn defers() -> Result<impl Future<Output = ()>, LockError> {
    Ok(ready(()))
}

#[async_trait::async_trait]
trait Service {
    type EventsStream;
    async fn save(&self, db: &mut AsyncMysqlConnection) -> Result<(), LockError>;
    async fn debit(&self, tx: &mut Transaction<'_>) -> Result<(), LockError>;
    async fn events(&self) -> Result<Self::EventsStream, LockError>;
}

#[async_trait::async_trait]
impl Service for () {
    type EventsStream = ();

    #[distributed_lock(key = "k")]
    async fn save(&self, _db: &mut AsyncMysqlConnection) -> Result<(), LockError> {
        Ok(())
    }

    #[distributed_lock(key = "k")]
    async fn debit(&self, _: &mut Transaction<'_>) -> Result<(), LockError> {
        Ok(())
    }

    #[distributed_lock(key = "k")]
    async fn events(&self) -> Result<Self::EventsStream, LockError> {
        Ok(())
    }
}

#[distributed_lock(key = "k")]
async fn optional(_tx: Option<&mut Transaction<'_>>) -> Result<(), LockError> {
    Ok(())
}

fn main() {}
