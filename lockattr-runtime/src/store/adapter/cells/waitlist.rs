//! The on-demand waitlist of a key, in a second cell.

use std::time::Duration;

use super::records::CellStoreInner;
use super::{Cells, Change};
use crate::error::StoreError;
use crate::lease::{Lease, Waiters};
use crate::store::adapter::waitlist::on_demand;
use crate::store::contract::waitlist::{ON_DEMAND_KEY_SEPARATOR, WaitlistRequest, WaitlistStatus};

fn list_key(key: &str) -> String {
    format!("{key}{ON_DEMAND_KEY_SEPARATOR}waitlist")
}

impl<C: Cells> CellStoreInner<C> {
    pub(super) async fn update_waitlist(
        &self,
        lease: &Lease,
        request: WaitlistRequest,
    ) -> Result<WaitlistStatus, StoreError> {
        let key = list_key(&lease.key);
        on_demand::update(self, &key, lease, request, self.announce(&key, lease.ttl)).await
    }

    pub(super) async fn waiters(&self, key: &str) -> Result<Waiters, StoreError> {
        Ok(on_demand::waiters(&self.read_without_writing(&list_key(key)).await?))
    }

    /// Sets the list's marker and deletes it, because a watch reports only such deletions. NATS has no markers, and reports
    /// a change that frees a key instead.
    async fn announce(&self, key: &str, ttl: Duration) -> Result<(), StoreError> {
        for _ in 0..3 {
            let cell = self.cells.read(key).await?;
            if cell.bytes.is_empty() {
                break;
            }
            let change = |mark| Change::new(&cell.bytes, mark, self.manages_requests());
            match self.cells.replace(key, &cell.version, change(Some(ttl))).await? {
                Some(_) if self.manages_requests() => break,
                // After a conflict, the other write has deleted the marker.
                Some(marked) => return self.cells.replace(key, &marked, change(None)).await.map(drop),
                None => {}
            }
        }
        Ok(())
    }
}
