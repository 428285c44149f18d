//! Data that earlier releases stored still opens. Each dump in `tests/formats/dumps` is loaded into an empty store
//! through its driver, and then used through the public API alone. `tests/formats/record.py` makes the dumps.

mod buckets;
mod history;
mod load;
mod markers;
mod states;

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use lockattr::LockError;
use lockattr::store::custom::Store;
use lockattr::store::{
    DynamoDbStore, EtcdStore, KubernetesStore, MongoDbStore, MySqlStore, NatsStore, PostgresStore,
    RedisStore, S3Store, SqliteStore, ZooKeeperStore,
};

fn dumps() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../formats/dumps")
}

/// Checks the dump at `path`, after `edit` has changed its text.
async fn check<S: Store + Clone>(
    path: &Path,
    edit: impl FnOnce(String) -> String,
    connect: impl AsyncFnOnce(&str) -> Result<S, LockError>,
) {
    eprintln!("checking {}", path.display());
    let store = path.file_stem().unwrap().to_str().unwrap();
    let loaded = load::load(store, &edit(fs::read_to_string(path).unwrap())).await.unwrap();
    let groups = fs::read_to_string(path.with_file_name("groups")).unwrap();
    let tickets = fs::read_to_string(path.with_extension("tickets")).unwrap_or_default();
    states::check(connect(&loaded.url).await.unwrap(), store, &groups, &tickets).await;
}

async fn open_sqlite(url: &str) -> Result<SqliteStore, LockError> {
    SqliteStore::open(url.trim_start_matches("sqlite:")).await
}

/// A test for each store, which checks every release's dump of it.
macro_rules! stores {
    ($($store:ident . $extension:ident => $connect:expr,)*) => {$(
        #[tokio::test]
        async fn $store() {
            let name = concat!(stringify!($store), ".", stringify!($extension));
            let paths = fs::read_dir(dumps()).unwrap().map(|release| release.unwrap().path().join(name));
            let paths: Vec<_> = paths.filter(|path| path.exists()).collect();
            assert!(!paths.is_empty(), "no release has {name}");
            for path in paths {
                check(&path, |dump| dump, $connect).await;
            }
        }
    )*};
}

stores! {
    sqlite.sql => open_sqlite,
    postgres.sql => PostgresStore::connect,
    mysql.sql => MySqlStore::connect,
    redis.jsonl => RedisStore::connect,
    mongodb.jsonl => MongoDbStore::connect,
    etcd.jsonl => EtcdStore::connect,
    zookeeper.jsonl => ZooKeeperStore::connect,
    kubernetes.jsonl => KubernetesStore::connect,
    s3.jsonl => S3Store::connect,
    nats.jsonl => NatsStore::connect,
    dynamodb.jsonl => DynamoDbStore::connect,
}

#[tokio::test]
#[should_panic(expected = "the last run of job-succeeded")]
async fn a_token_that_is_off_by_one_fails_the_check() {
    let damage = |dump| dump + "update lockattr_lock set token = token + 1;";
    check(&dumps().join("0.1.14/sqlite.sql"), damage, open_sqlite).await;
}

#[tokio::test]
#[should_panic(expected = "the record of Escaped")]
async fn a_key_that_is_escaped_differently_fails_the_check() {
    let damage = |dump: String| dump.replace("=C3=A9", "=c3=a9");
    check(&dumps().join("0.1.11/nats.jsonl"), damage, NatsStore::connect).await;
}

/// Nothing writes a row that offers a key to a waiter any more, so only a collection removes one.
#[tokio::test]
async fn offers_and_waitlists_on_postgres_are_collected() {
    let dump = fs::read_to_string(dumps().join("0.1.3/postgres.sql")).unwrap();
    let loaded = load::load("postgres", &dump).await.unwrap();
    let store = PostgresStore::connect(&loaded.url).await.unwrap();

    let rows = dump.matches("waitlist:").count();
    assert!(rows > 2, "the dump has only its two waitlists");
    // The other row is the free key's.
    assert_eq!(store.collect(Duration::ZERO, 100).await.unwrap(), rows + 1);
}
