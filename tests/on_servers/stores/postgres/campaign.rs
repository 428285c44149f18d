//! A background campaign whose table is away for a while, as during a restore.

use std::time::Duration;

use lockattr::{LockError, Locker};
use tokio::time::timeout;

use super::server::Server;

#[tokio::test]
async fn a_campaign_leads_again_once_its_table_is_back() {
    let server = Server::start(&["fsync=off"]);
    let locker = Locker::new(server.store().await);
    let mut leadership = locker.lock("scheduler").expires(Duration::from_secs(3)).campaign().unwrap();
    let scenario = async {
        let first_token = leadership.changed().await.unwrap();
        server.execute("alter table lockattr_lock rename to away").await;
        while leadership.changed().await.is_ok() {}
        assert!(matches!(leadership.error(), Some(LockError::Store { .. })) && !leadership.is_leader());

        server.execute("alter table away rename to lockattr_lock").await;
        while !matches!(leadership.changed().await, Ok(Some(_))) {}
        assert!(leadership.token() > first_token && leadership.error().is_none());
    };
    timeout(Duration::from_secs(90), scenario).await.unwrap();
}
