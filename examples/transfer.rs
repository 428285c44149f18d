//! A bank transfer that locks both accounts and pins the lock to its transaction.
//!
//! `cargo run --features postgres --example transfer` keeps the accounts in a SQLite file, and the locks in another beside it.
//! `cargo run --features postgres --example transfer -- postgres://user:password@host/database` keeps both in that database.
#![expect(clippy::print_stdout, reason = "it talks to a person")]

use std::{fs, path::Path, sync::Arc};

use lockattr::store::{PostgresStore, SqliteStore};
use lockattr::{Held, Locker, distributed_lock};
use sqlx::postgres::{PgPool, PgTransaction};
use sqlx::sqlite::{SqliteConnectOptions, SqliteJournalMode, SqlitePool, SqliteTransaction};

type Error = Box<dyn std::error::Error + Send + Sync>;

#[derive(Debug, PartialEq)]
enum Outcome {
    Moved,
    NotEnough,
    SameAccount,
}

/// Holds both accounts until the transaction ends. If the process stalls and loses the lock, the pin fails and
/// nothing is committed.
#[distributed_lock(keys = ["account:{from}", "account:{to}"], wait = "5m", held = held, locker = bank.locker)]
async fn transfer(bank: &Bank, from: i64, to: i64, cents: i64) -> Result<Outcome, Error> {
    if from == to {
        return Ok(Outcome::SameAccount);
    }
    let mut transaction = bank.begin().await?;
    let (available, received) = (transaction.balance(from).await?, transaction.balance(to).await?);
    if available < cents {
        return Ok(Outcome::NotEnough); // dropping it rolls it back
    }
    transaction.set_balance(from, available - cents).await?;
    transaction.set_balance(to, received + cents).await?;
    transaction.pin(&held).await?; // last, and then commit at once
    transaction.commit().await?;
    Ok(Outcome::Moved)
}

#[tokio::main]
async fn main() -> Result<(), Error> {
    let directory = std::env::temp_dir().join(format!("lockattr-transfer-{}", std::process::id()));
    fs::create_dir_all(&directory)?;
    let url = std::env::args().nth(1);
    // Separate lockers simulate two processes.
    let mut banks = Vec::new();
    for _ in 0..2 {
        banks.push(Arc::new(Bank::open(url.as_deref(), &directory).await?));
    }
    banks[0].found(&[1000; 4]).await?;

    println!("600 from 0 to 1: {:?}", transfer(&banks[0], 0, 1, 600).await?);
    println!("600 from 0 to 1: {:?}", transfer(&banks[1], 0, 1, 600).await?);
    println!("600 from 2 to 2: {:?}", transfer(&banks[0], 2, 2, 600).await?);

    let mut tasks = Vec::new();
    for n in 0..120_i64 {
        let (from, to, cents) = (n % 4, n / 4 % 4, 10 + n);
        let bank = Arc::clone(&banks[usize::try_from(n % 2)?]);
        tasks.push(tokio::spawn(async move {
            Ok::<_, Error>((transfer(&bank, from, to, cents).await?, from, to, cents))
        }));
    }
    let (mut expected, mut moved) = ([400, 1600, 1000, 1000], 0);
    for task in tasks {
        let (outcome, from, to, cents) = task.await??;
        if outcome == Outcome::Moved {
            expected[usize::try_from(from)?] -= cents;
            expected[usize::try_from(to)?] += cents;
            moved += 1;
        }
    }
    let mut balances = [0; 4];
    let mut transaction = banks[0].begin().await?;
    for (id, balance) in balances.iter_mut().enumerate() {
        *balance = transaction.balance(i64::try_from(id)?).await?;
    }
    println!("{moved} of 120 at once moved money");
    println!("each account has what came in less what went out: {}", balances == expected);
    println!("overdrawn: {}", balances.iter().any(|cents| *cents < 0));
    println!("sum: {}", balances.iter().sum::<i64>());
    drop(transaction);
    fs::remove_dir_all(&directory)?;
    Ok(())
}

enum Database {
    Sqlite(SqlitePool),
    Postgres(PgPool),
}

struct Bank {
    database: Database,
    locker: Locker,
}

impl Bank {
    async fn open(url: Option<&str>, directory: &Path) -> Result<Self, Error> {
        let Some(url) = url else {
            let options =
                SqliteConnectOptions::new().filename(directory.join("bank.db")).create_if_missing(true);
            let pool = SqlitePool::connect_with(options.journal_mode(SqliteJournalMode::Wal)).await?;
            let store = SqliteStore::open(directory.join("locks.db")).await?;
            return Ok(Self { locker: Locker::new(store), database: Database::Sqlite(pool) });
        };
        let pool = PgPool::connect(url).await?;
        let store = PostgresStore::from_pool(&pool);
        store.migrate().await?;
        Ok(Self { locker: Locker::new(store), database: Database::Postgres(pool) })
    }

    async fn begin(&self) -> Result<Transaction, Error> {
        Ok(match &self.database {
            // Otherwise SQLite locks only at the first write, when earlier reads may be stale.
            Database::Sqlite(pool) => Transaction::Sqlite(pool.begin_with("begin immediate").await?),
            Database::Postgres(pool) => Transaction::Postgres(pool.begin().await?),
        })
    }

    /// Creates the table with these balances.
    async fn found(&self, balances: &[i64]) -> Result<(), Error> {
        let mut transaction = self.begin().await?;
        transaction.run("drop table if exists transfer_account", &[]).await?;
        transaction.run("create table transfer_account (id bigint primary key, cents bigint)", &[]).await?;
        for (id, cents) in balances.iter().enumerate() {
            transaction
                .run("insert into transfer_account values ($1, $2)", &[i64::try_from(id)?, *cents])
                .await?;
        }
        transaction.commit().await
    }
}

/// A transaction of either database.
enum Transaction {
    Sqlite(SqliteTransaction<'static>),
    Postgres(PgTransaction<'static>),
}

impl Transaction {
    async fn balance(&mut self, id: i64) -> Result<i64, Error> {
        let query = "select cents from transfer_account where id = $1";
        Ok(match self {
            Self::Sqlite(inner) => sqlx::query_scalar(query).bind(id).fetch_one(&mut **inner).await?,
            Self::Postgres(inner) => sqlx::query_scalar(query).bind(id).fetch_one(&mut **inner).await?,
        })
    }

    async fn set_balance(&mut self, id: i64, cents: i64) -> Result<(), Error> {
        self.run("update transfer_account set cents = $2 where id = $1", &[id, cents]).await
    }

    async fn pin(&mut self, held: &Held) -> Result<(), Error> {
        match self {
            Self::Sqlite(inner) => held.pin(inner).await?,
            Self::Postgres(inner) => held.pin(inner).await?,
        }
        Ok(())
    }

    async fn commit(self) -> Result<(), Error> {
        match self {
            Self::Sqlite(inner) => inner.commit().await?,
            Self::Postgres(inner) => inner.commit().await?,
        }
        Ok(())
    }

    async fn run(&mut self, statement: &'static str, values: &[i64]) -> Result<(), Error> {
        match self {
            Self::Sqlite(inner) => {
                values
                    .iter()
                    .fold(sqlx::query(statement), sqlx::query::Query::bind)
                    .execute(&mut **inner)
                    .await?;
            }
            Self::Postgres(inner) => {
                values
                    .iter()
                    .fold(sqlx::query(statement), sqlx::query::Query::bind)
                    .execute(&mut **inner)
                    .await?;
            }
        }
        Ok(())
    }
}
