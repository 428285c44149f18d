//! The SQLite baseline, with the store's statements: it reads a record, and writes it back.

use std::path::Path;
use std::sync::Arc;

use lockattr::lease::Lease;
use sqlx::sqlite::{SqliteConnectOptions, SqliteConnection};
use sqlx::{ConnectOptions as _, Executor as _};
use tokio::sync::Mutex;

use super::Baseline;

const BEGIN: &str = "begin immediate; select * from lockattr_lock where lock_key = ?";
const SAVE: &str = "replace into lockattr_lock values (?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?); commit";

#[derive(Clone)]
pub(crate) struct Sqlite(Arc<Mutex<SqliteConnection>>);

pub(crate) async fn connect(file: &Path) -> Result<Sqlite, sqlx::Error> {
    let options = SqliteConnectOptions::new().filename(file).disable_statement_logging();
    let mut connection = options.connect().await?;
    connection.execute("pragma synchronous = normal").await?;
    Ok(Sqlite(Arc::new(connection.into())))
}

impl Sqlite {
    async fn read_and_write(&self, lease: &Lease, is_held: bool) {
        let mut connection = self.0.lock().await;
        let key = lease.key.as_bytes();
        connection.fetch_all(sqlx::query(BEGIN).bind(key)).await.expect("nobody else uses the file");
        let owner = Some(&lease.owner.as_uuid().as_bytes()[..]);
        let (owner, last) = if is_held { (owner, None) } else { (None, owner) };
        let time = 1_i64 << 60;
        let row = sqlx::query(SAVE).bind(key).bind(owner).bind(last).bind(1).bind(owner.map(|_| time));
        let row = row.bind(time).bind(time).bind("boot").bind(time).bind(0).bind(time).bind(time);
        let row = row.bind(&lease.holder.host).bind(lease.holder.pid).bind(&lease.holder.label);
        connection.execute(row).await.expect("the record is written");
    }
}

impl Baseline for Sqlite {
    async fn acquire(&self, lease: &Lease) {
        self.read_and_write(lease, true).await;
    }

    async fn release(&self, lease: &Lease) {
        self.read_and_write(lease, false).await;
    }
}
