//! The actions of the custom role on the store's page.

use mongodb::bson::{Document, doc};

use super::{Effect, Logins, check};
use crate::servers::{Server, mongodb::MongoDb};
use crate::stores::mongodb::server::database;

const ACTIONS: [(&str, Effect); 8] = [
    ("find", Effect::Names("`find`")),
    ("insert", Effect::Names("`insert`")),
    ("update", Effect::Names("`update`")),
    ("remove", Effect::Names("`remove`")),
    ("changeStream", Effect::None),
    ("createIndex", Effect::None),
    ("listCollections", Effect::None),
    ("listIndexes", Effect::None),
];

fn privileges(actions: &[&str]) -> [Document; 1] {
    [doc! {"resource": {"db": "lockattr", "collection": ""}, "actions": actions}]
}

#[tokio::test]
async fn each_action() {
    let server = Server::start(MongoDb::with_users()).unwrap();
    let admin = database(&server.url()).await;
    let all = privileges(&ACTIONS.map(|(action, _)| action));
    admin.run_command(doc! {"createRole": "locks", "privileges": &all[..], "roles": []}).await.unwrap();
    admin.run_command(doc! {"createUser": "app", "pwd": "hunter2", "roles": ["locks"]}).await.unwrap();

    let url = format!("{}&lockattr_notify=true", server.url());
    let user = format!("{}&authSource=lockattr", url.replacen("root:", "app:", 1));
    let logins = Logins { user, admin: url };
    for (action, effect) in ACTIONS {
        check(&logins, action, effect, async |is_denied| {
            let command = if is_denied { "revokePrivilegesFromRole" } else { "grantPrivilegesToRole" };
            admin
                .run_command(doc! {command: "locks", "privileges": &privileges(&[action])[..]})
                .await
                .unwrap();
        })
        .await;
    }
}
