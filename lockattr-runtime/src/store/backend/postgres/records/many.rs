//! Acquires or releases several keys atomically.

use std::collections::BTreeMap;
use std::sync::Arc;

use sqlx::postgres::Postgres;

use super::{patient, replace};
use crate::error::StoreError;
use crate::lease::{Acquired, AcquiredMany, Lease};
use crate::store::adapter::cas::{ROUNDS, Replaced, Seen, overtaken};
use crate::store::rules::clock::Reading;
use crate::store::rules::entry::Entry;
use crate::store::rules::ops::{self, Acquire, News, Request as _};
use crate::store::support::sql::{SqlStore, Version};

impl SqlStore<Postgres> {
    /// Runs `rule` on the records of several keys: reads all in one request, and replaces all or none in another.
    pub(super) async fn step_all<T: Send>(
        &self,
        leases: &[Lease],
        rule: impl Fn(&mut [Entry], Reading) -> Result<(T, Vec<News>), StoreError> + Sync,
        is_grant: impl Fn(&T) -> bool + Sync,
        while_pinned: impl Fn(&[Seen<Version>]) -> Option<T> + Sync,
    ) -> Result<T, StoreError> {
        let keys: Vec<_> = leases.iter().map(|lease| &*lease.key).collect();
        for _ in 0..ROUNDS {
            let all = self.read_all(&keys).await?;
            let at = all.last().map(|seen| seen.at).unwrap_or_default();
            let mut records: Vec<_> = all.iter().map(|seen| seen.record.clone()).collect();
            let (answer, news) = rule(&mut records, at)?;
            // As in `must_write`, a lease that was granted before is written once more.
            let writes_all = is_grant(&answer);
            let changes = leases
                .iter()
                .zip(&all)
                .zip(&records)
                .filter(|((_, seen), after)| writes_all || seen.record != **after);
            let texts = changes.map(|((lease, seen), after)| {
                let tells = self.state.notifies && news.contains(&News::Freed(Arc::clone(&lease.key)));
                // If another caller has changed one of the records, the error undoes the rest.
                let text = format!(
                    "with done as ({}) select (case when count(*) = 1 then '1' else 'lockattr: another caller was faster \
                     with one of several keys, so it tries again' end)::int from done; ",
                    replace(&self.table, &lease.key, seen, after, tells)
                );
                (&lease.key, text)
            });
            // In this order no two callers wait for each other.
            let texts: BTreeMap<_, _> = texts.collect();
            if texts.is_empty() {
                return Ok(answer);
            }
            let text = texts.into_values().fold(patient(), |all, text| all + &text);
            match self.replaced(self.ask(text).await.map(|rows| !rows.is_empty())).await? {
                Replaced::Done => return Ok(answer),
                Replaced::Overtaken => {}
                Replaced::Pinned(error) => return while_pinned(&all).ok_or(error),
            }
        }
        Err(overtaken())
    }

    pub(super) async fn acquire_all(&self, leases: &[Lease]) -> Result<AcquiredMany, StoreError> {
        let pinned = |all: &[Seen<Version>]| {
            let refusals =
                leases.iter().zip(all).map(|(lease, seen)| Acquire(lease).while_pinned(&seen.record));
            refusals.enumerate().find_map(|(index, refusal)| match refusal? {
                Acquired::Taken { remaining, holder, .. } => {
                    Some(AcquiredMany::Taken { index, remaining, holder })
                }
                _ => None,
            })
        };
        let rule = |records: &mut [Entry], at| ops::acquire_many(records, leases, at);
        let is_grant = |answer: &AcquiredMany| matches!(answer, AcquiredMany::Granted { .. });
        self.step_all(leases, rule, is_grant, pinned).await
    }
}
