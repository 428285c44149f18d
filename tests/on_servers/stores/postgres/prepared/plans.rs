//! Each prepared statement stays cheap, whenever in the table's life it was planned.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use futures_util::future::try_join_all;
use lockattr::store::PostgresStore;
use lockattr::{LockBuilder, Locker};
use sqlx::{AssertSqlSafe, Connection as _, Executor as _, PgConnection, Row as _};
use uuid::Uuid;

use super::proxy::Proxy;
use crate::stores::common::TTL;
use crate::stores::postgres::server::Server;

/// Four writes of one lease, and nine kinds of batch.
const KINDS: usize = 13;
/// The primary key of the grown table has several times as many pages.
const MAX_PAGES_PER_KEY: u64 = 60;
const GROW: &str = "insert into lockattr_lock select * from spare on conflict do nothing";
const HOLD: &str = "update lockattr_lock l set owner = h.owner, expires_at = now() + interval '5 seconds' \
                    from holders h where l.lock_key = h.lock_key";

/// The steps that lead to each state in which the statements are planned.
const STATES: [&[&str]; 6] = [
    &["insert into lockattr_lock select * from spare limit 1", "vacuum analyze lockattr_lock"],
    &[],
    &["vacuum analyze lockattr_lock"],
    &["insert into lockattr_lock select * from spare limit 5", "vacuum analyze lockattr_lock"],
    &[GROW, "vacuum analyze lockattr_lock"],
    &[GROW, "delete from lockattr_lock", "vacuum (analyze, truncate false) lockattr_lock"],
];

/// What the store has sent, by the statements' names.
#[derive(Default)]
struct Statements {
    prepares: BTreeMap<String, String>,
    /// The settings and the `execute` of the call with the fewest keys.
    calls: BTreeMap<String, (String, String)>,
    /// The tag of each, and whether it is a batch.
    kinds: BTreeSet<(String, bool)>,
}

impl Statements {
    fn add(&mut self, query: &str) {
        let settings: Vec<_> = query.split("; ").filter(|part| part.starts_with("set local")).collect();
        let name_in = |text: &str| text.split('(').next().unwrap().to_owned();

        // The last statement reads no table.
        for part in
            query.split("; ").filter(|part| !part.contains("regclass") && !part.contains("'\"lockattr_lock"))
        {
            if let Some(rest) = part.strip_prefix("prepare ") {
                self.prepares.insert(name_in(rest), part.to_owned());
            } else if let Some((tag, call)) =
                part.strip_prefix("execute /* ").and_then(|rest| rest.split_once(" */ "))
            {
                if self.calls.get(&name_in(call)).is_none_or(|(_, shortest)| part.len() < shortest.len()) {
                    self.calls.insert(name_in(call), (settings.join("; "), part.to_owned()));
                }
                self.kinds.insert((tag.to_owned(), call.contains("[]")));
            }
        }
    }
}

/// Writes in every way, alone and in batches.
async fn collect_statements(server: &Server) -> Statements {
    let proxy = Proxy::recording(server).await;
    let mut statements = Statements::default();

    for parameter in ["", "&lockattr_notify=true"] {
        let store = PostgresStore::connect(&format!("{}{parameter}", proxy.url)).await.unwrap();
        let locker = Locker::new(store.clone());
        let key = || Uuid::new_v4().to_string();
        let requests: [&dyn Fn() -> LockBuilder; 5] = [
            &|| locker.lock(key()),
            &|| locker.lock(key()).min_hold(TTL),
            &|| locker.lock(key()).read(true),
            &|| locker.lock_many([key(), key()]),
            &|| locker.lock_many([key(), key()]).min_hold(TTL),
        ];

        let started = Instant::now();
        statements.kinds.clear();
        while statements.kinds.len() < KINDS {
            assert!(started.elapsed() < TTL, "only these were prepared: {:?}", statements.kinds);
            for tasks in [1, 48] {
                try_join_all((0..tasks).map(|_| super::write(&store, 2))).await.unwrap();
                for request in requests {
                    try_join_all((0..tasks).map(|_| request().wait(TTL).run(async |_| ()))).await.unwrap();
                }
            }
            proxy.take_queries().iter().for_each(|query| statements.add(query));
        }

        // An attempt on a key that is probably held also reads its record.
        let held = locker.lock("held").wait(TTL).await.unwrap();
        for _ in 0..3 {
            assert!(locker.lock("held").acquire_if_free().await.unwrap().is_none());
        }
        held.release().await.unwrap();
        proxy.take_queries().iter().for_each(|query| statements.add(query));
    }

    statements
}

async fn run(session: &mut PgConnection, sql: String) -> String {
    let rows = session.fetch_all(sqlx::raw_sql(AssertSqlSafe(sql))).await.unwrap();
    rows.first().map_or_default(|row| row.get_unchecked(0))
}

/// Plans the statements after `steps`, and returns those that read too many pages once the table has grown.
async fn slow_statements(
    server: &Server,
    statements: &Statements,
    steps: &[&str],
    edit: fn(&str) -> String,
) -> Vec<String> {
    let session = &mut PgConnection::connect(&server.url()).await.unwrap();
    let reset = "create table fresh (like lockattr_lock including all); drop table lockattr_lock; \
                 alter table fresh rename to lockattr_lock";
    for step in [reset].iter().chain(steps) {
        run(session, (*step).to_owned()).await;
    }

    for prepare in statements.prepares.values() {
        run(session, edit(prepare)).await;
    }
    for (settings, execute) in statements.calls.values() {
        run(session, format!("begin; {settings}; explain {execute}; rollback")).await;
    }
    run(session, GROW.to_owned()).await;

    let mut slow = Vec::new();
    for (name, (settings, execute)) in &statements.calls {
        // A renewal or release updates only rows that its owners hold.
        let hold = if execute.contains("acquire") { "" } else { HOLD };
        let explain =
            format!("begin; {hold}; {settings}; explain (analyze, buffers, format json) {execute}; rollback");
        let plan: serde_json::Value = serde_json::from_str(&run(session, explain).await).unwrap();
        let pages =
            ["Shared Hit Blocks", "Shared Read Blocks"].map(|kind| plan[0]["Plan"][kind].as_u64().unwrap());
        let keys = execute.split("::").next().unwrap().matches("\",\"").count() as u64 + 1;

        if pages.iter().sum::<u64>() > MAX_PAGES_PER_KEY * keys {
            slow.push(format!("{pages:?} pages for {keys} keys: {}", statements.prepares[name]));
        }
    }
    slow
}

#[tokio::test]
async fn no_plan_reads_a_table_that_has_grown_since() {
    let server = Server::start(&["fsync=off", "autovacuum=off"]);
    let statements = collect_statements(&server).await;

    assert!(statements.prepares.len() <= 23, "a value has entered a text: {:#?}", statements.prepares);

    let calls: String = statements.calls.values().map(|(_, execute)| &**execute).collect();
    let holders = format!(
        "create table holders as select lock_key, last_owner as owner from lockattr_lock \
         where strpos($calls${calls}$calls$, last_owner::text) > 0"
    );
    server.execute(&holders).await;

    // The records of the calls come last, so that a batch finds rows to update in the grown table.
    let fill = "create table spare (like lockattr_lock); \
                insert into spare (lock_key, token, ttl_us, granted_at, idle_since, host, pid, label) \
                select md5(n::text), 1, 1, now(), now(), 'host', 1, '' from generate_series(1, 50000) n; \
                update lockattr_lock set last_owner = null, expires_at = null; \
                insert into spare select * from lockattr_lock";
    server.execute(fill).await;

    for steps in STATES {
        let slow = slow_statements(&server, &statements, steps, str::to_owned).await;
        assert!(slow.is_empty(), "after {steps:?}: {slow:#?}");
    }

    let plain_join = |prepare: &str| prepare.replace("any(array[a.lock_key])", "a.lock_key");
    let slow = slow_statements(&server, &statements, STATES[0], plain_join).await;
    assert!(
        slow.iter().any(|statement| statement.contains("lockattr: renew")),
        "the control is cheap: {slow:#?}"
    );
}
