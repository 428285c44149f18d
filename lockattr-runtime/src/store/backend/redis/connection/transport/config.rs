//! The values behind `RedisOptions`, which every node of a store shares.

use std::time::Duration;

use crate::store::support::credentials::CredentialsProvider;

pub(crate) const HOUR: Duration = Duration::from_secs(3600);
/// The default and maximum time for which an unused record is kept. By default, lockers call `collect` only for records
/// older than this, and this store then does nothing: the server deletes them by key TTL, unless its eviction policy
/// forced the store to omit key TTLs.
pub(crate) const MAX_RECORD_RETENTION: Duration = Duration::from_secs(7 * 24 * 3600);

#[derive(Clone)]
pub(crate) struct Config {
    pub(crate) allow_eviction: bool,
    pub(crate) retention: Duration,
    pub(crate) replicas: u32,
    pub(crate) credentials_provider: Option<CredentialsProvider>,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            allow_eviction: false,
            retention: MAX_RECORD_RETENTION,
            replicas: 0,
            credentials_provider: None,
        }
    }
}
