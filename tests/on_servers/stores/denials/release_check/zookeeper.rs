//! The permissions of the store's page, removed from the root and its descendants as by `setAcl -R`.

use lockattr::zookeeper_client::{Acl, Acls, AuthId, Client, Error, Permission};

use super::{Effect, Logins, check};
use crate::servers::{Server, zookeeper::ZooKeeper};
use crate::stores::zookeeper::ANN_DIGEST;

const PERMISSIONS: [(&str, Permission); 4] = [
    ("`read`", Permission::READ),
    ("`write`", Permission::WRITE),
    ("`create`", Permission::CREATE),
    ("`delete`", Permission::DELETE),
];

/// Gives everyone but the superuser only these permissions.
async fn set_acl_recursively(admin: &Client, permission: Permission) {
    let acl = [Acl::new(permission, AuthId::anyone())];
    let mut paths = vec!["/lockattr".to_owned()];
    while let Some(path) = paths.pop() {
        let children = async {
            admin.set_acl(&path, &acl, None).await?;
            admin.list_children(&path).await
        };
        match children.await {
            Ok(children) => paths.extend(children.iter().map(|child| format!("{path}/{child}"))),
            // A marker may be gone by now.
            Err(error) => assert_eq!(error, Error::NoNode),
        }
    }
}

#[tokio::test]
async fn each_permission() {
    let superuser = format!("DigestAuthenticationProvider.superDigest={ANN_DIGEST}");
    let server = Server::start(ZooKeeper::standalone().setting(&superuser)).unwrap();
    let address = server.endpoint.address();
    let admin = Client::connector().with_auth("digest", b"ann:hunter2:@");
    let admin = admin.connect(&address.to_string()).await.unwrap();

    let logins = Logins { user: server.url(), admin: format!("zookeeper://ann:hunter2%3A%40@{address}") };
    // The first client chooses who may use the nodes.
    lockattr::Locker::connect(&logins.user).await.unwrap();

    for (missing, _) in PERMISSIONS {
        check(&logins, missing, Effect::Names(missing), async |is_denied| {
            let left = PERMISSIONS.into_iter().filter(|(name, _)| !is_denied || *name != missing);
            set_acl_recursively(&admin, left.fold(Permission::NONE, |all, (_, one)| all | one)).await;

            // Clients copy this node's ACL only if it has every permission. Otherwise the next administrator would make
            // its directories private, and deny the user whichever keys hash to them.
            if !is_denied {
                admin.set_acl("/lockattr/record", &Acls::anyone_all(), None).await.unwrap();
            }
        })
        .await;
    }
}
