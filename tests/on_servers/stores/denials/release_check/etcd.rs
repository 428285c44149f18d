//! The two halves of the `readwrite` permission on the store's page.

use lockattr::etcd_client::{Permission, PermissionType};

use super::{Effect, Logins, check};
use crate::servers::{Server, etcd::Etcd};
use crate::stores::etcd::{enable_auth, root_client};

#[tokio::test]
async fn reading_and_writing() {
    let server = Server::start(Etcd::standalone().unwrap().args(&["--bcrypt-cost", "4"])).unwrap();
    let address = server.endpoint.address();
    enable_auth(address).await;
    let url = |user| format!("etcd://{user}:hunter2%3A%40@{address}");
    let logins = Logins { user: url("ann"), admin: url("root") };

    for (missing, left) in [("read", PermissionType::Write), ("write", PermissionType::Read)] {
        check(&logins, missing, Effect::Names("permission denied"), async |is_denied| {
            let kind = if is_denied { left } else { PermissionType::Readwrite };
            let range = Permission::new(kind, "lockattr/").with_prefix();
            root_client(address).await.auth_client().role_grant_permission("locks", range).await.unwrap();
        })
        .await;
    }
}
