//! The privileges of PostgreSQL's and MySQL's pages.

use super::{Effect, Logins, check};
use crate::stores::{mysql, postgres};

/// Only the cleanup needs `delete`.
const PRIVILEGES: [(&str, Effect); 4] = [
    ("select", Effect::Names("select")),
    ("insert", Effect::Names("insert")),
    ("update", Effect::Names("update")),
    ("delete", Effect::None),
];

#[tokio::test]
async fn postgres() {
    let server = postgres::server::Server::start(&["fsync=off", "max_connections=400"]);
    let table = "&lockattr_table=locks.lockattr_lock";
    let logins = Logins {
        user: format!("{}{table}", server.url_as("app", "")),
        admin: format!("{}{table}&lockattr_migrate=true", server.url()),
    };
    lockattr::Locker::connect(&logins.admin).await.unwrap();
    server
        .execute(
            "create role app login; grant usage on schema locks to app; \
             grant select, insert, update, delete on locks.lockattr_lock to app",
        )
        .await;

    let on_table = PRIVILEGES.map(|(name, effect)| (format!("{name} on locks.lockattr_lock"), effect));
    let on_schema = ("usage on schema locks".to_owned(), Effect::Names("schema"));
    for (privilege, effect) in on_table.into_iter().chain([on_schema]) {
        check(&logins, &privilege, effect, async |is_denied| {
            let (verb, direction) = if is_denied { ("revoke", "from") } else { ("grant", "to") };
            server.execute(&format!("{verb} {privilege} {direction} app")).await;
        })
        .await;
    }
}

#[tokio::test]
async fn mysql() {
    let server = mysql::server::Server::start(&["innodb-flush-log-at-trx-commit=0", "max-connections=400"]);
    let logins = Logins { user: server.url_as("app", "hunter2"), admin: server.url() };
    server.store().await;
    server
        .execute(
            "create user app identified by 'hunter2'; \
             grant select, insert, update, delete on app.lockattr_lock to app",
        )
        .await;

    for (privilege, effect) in PRIVILEGES {
        check(&logins, privilege, effect, async |is_denied| {
            let (verb, direction) = if is_denied { ("revoke", "from") } else { ("grant", "to") };
            server.execute(&format!("{verb} {privilege} on app.lockattr_lock {direction} app")).await;
        })
        .await;
    }
}
