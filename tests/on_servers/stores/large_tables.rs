//! Listing and collection on databases with more records than one request reads.
//!
//! `LOCKATTR_TEST_RECORDS=6000000` sets the size, and `--nocapture` shows the times.

use std::time::Instant;

use lockattr::Locker;
use lockattr::store::custom::Store;
use lockattr::store::{MongoDbStore, MySqlStore, PostgresStore, SqliteStore};
use mongodb::bson::{Document, doc};
use sqlx::{AssertSqlSafe, MySqlPool, PgPool, SqlitePool, raw_sql};

use crate::servers::Server;
use crate::servers::mariadb::{MariaDb, is_mysql};
use crate::servers::mongodb::MongoDb;
use crate::servers::postgres::Postgres;

/// One in this many records is past its retention. In a steady state, that is an hour's share of the week.
const OLD_ONE_IN: usize = 168;
const INSERT: &str =
    "insert into lockattr_lock (lock_key, token, ttl_us, granted_at, idle_since, host, pid, label)";

fn record_count() -> usize {
    std::env::var("LOCKATTR_TEST_RECORDS").map_or(250_000, |count| count.parse().unwrap())
}

async fn assert_collects_old_records(store: &impl Store) {
    let (started, mut removed) = (Instant::now(), 0);
    loop {
        let batch = store.collect(store.info().retention, 1000).await.unwrap();
        removed += batch;
        if batch < 1000 {
            break;
        }
    }
    eprintln!("{}: collected {removed} in {:.1?}", store.info().name, started.elapsed());
    assert_eq!(removed, record_count() / OLD_ONE_IN);
}

async fn assert_lists_held_keys(store: impl Store) {
    let (name, locker) = (store.info().name, Locker::new(store));
    let keys = ["order:0", "order:4", "order:8", "order:c", "order:z"];
    let _guard = locker.lock_many(keys).acquire().await.unwrap();
    let started = Instant::now();
    assert!(locker.list("", None, 9).await.unwrap().iter().map(|record| &*record.key).eq(keys));
    eprintln!("{name}: listed in {:.1?}", started.elapsed());
    let page = locker.list("order:", Some(keys[0]), 2).await.unwrap();
    assert_eq!(page.iter().map(|record| &*record.key).collect::<Vec<_>>(), keys[1..3]);
}

#[tokio::test]
async fn mysql_reads_each_row_once() {
    let server = Server::start(MariaDb::default().migrating()).unwrap();
    let store = MySqlStore::connect(&server.url()).await.unwrap();
    let pool = MySqlPool::connect(&server.url()).await.unwrap();
    let fill = format!(
        "set {max_depth} = {count}; \
         {INSERT} with recursive s(seq) as (select 1 union all select seq + 1 from s where seq < {count}) \
         select concat('order:', left(sha2(seq, 256), 32)), 1, 1, utc_timestamp(), \
         utc_timestamp() - interval if(seq % {OLD_ONE_IN}, 1, 8) day, 'host', 1, '' from s order by 1",
        max_depth = if is_mysql() { "cte_max_recursion_depth" } else { "max_recursive_iterations" },
        count = record_count()
    );
    raw_sql(AssertSqlSafe(fill)).execute(&pool).await.unwrap();
    let rows_read = async || {
        let (_, count): (String, String) =
            sqlx::query_as("show global status where variable_name in ('Rows_read', 'Innodb_rows_read')")
                .fetch_one(&pool)
                .await
                .unwrap();
        count.parse::<usize>().unwrap()
    };
    let before = rows_read().await;
    assert_collects_old_records(&store).await;
    assert!((record_count()..record_count() * 11 / 10).contains(&(rows_read().await - before)));
    assert_lists_held_keys(store).await;
}

#[tokio::test]
async fn postgres() {
    let server = Server::start(Postgres::default().migrating()).unwrap();
    let store = PostgresStore::connect(&server.url()).await.unwrap();
    let fill = format!(
        "{INSERT} select 'order:' || md5(n::text), 1, 1, now(), \
         now() - interval '8 days' * (n % {OLD_ONE_IN} = 0)::int, 'host', 1, '' from generate_series(1, {}) n",
        record_count()
    );
    raw_sql(AssertSqlSafe(fill)).execute(&PgPool::connect(&server.url()).await.unwrap()).await.unwrap();
    assert_collects_old_records(&store).await;
    assert_lists_held_keys(store).await;
}

#[tokio::test]
async fn sqlite() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("locks.db");
    let store = SqliteStore::open(&path).await.unwrap();
    let fill = format!(
        "with recursive s(n) as (select 1 union all select n + 1 from s limit {}) insert into lockattr_lock \
         select cast('order:' || lower(hex(randomblob(16))) as blob), null, null, 1, null, 1, 1, '', 1, 0, \
         iif(n % {OLD_ONE_IN}, unixepoch() * 1000000000, 1), 1, 'host', 1, '' from s order by 1",
        record_count()
    );
    raw_sql(AssertSqlSafe(fill))
        .execute(&SqlitePool::connect(path.to_str().unwrap()).await.unwrap())
        .await
        .unwrap();
    assert_collects_old_records(&store).await;
    assert_lists_held_keys(store).await;
}

mod release_check {
    use super::*;

    #[tokio::test]
    async fn mongodb() {
        let server = Server::start(MongoDb::default()).unwrap();
        let store = MongoDbStore::connect(&server.url()).await.unwrap();
        Locker::new(store.clone()).lock("template").run(async |_| ()).await.unwrap();
        let database = mongodb::Client::with_uri_str(server.url()).await.unwrap().database("lockattr");
        let name = database.list_collection_names().await.unwrap().remove(0);
        let (count, old_one_in) =
            (i32::try_from(record_count()).unwrap(), i32::try_from(OLD_ONE_IN).unwrap());
        for first in (1..=count).step_by(50_000) {
            let time = doc! {"$cond": [{"$mod": ["$n", old_one_in]}, "$$NOW", {"$toDate": 1_i64}]};
            let key = doc! {"$concat": ["order:", {"$toString": "$n"}, "x"]};
            let copy = [
                doc! {"$match": {"_id": "template"}},
                doc! {"$set": {"n": {"$range": [first, (first + 50_000).min(count + 1)]}}},
                doc! {"$unwind": "$n"},
                doc! {"$set": {"_id": key, "changed_at": time}},
                doc! {"$merge": {"into": &name, "whenMatched": "fail"}},
            ];
            database.collection::<Document>(&name).aggregate(copy).await.unwrap();
        }
        assert_collects_old_records(&store).await;
        assert_lists_held_keys(store).await;
    }
}
