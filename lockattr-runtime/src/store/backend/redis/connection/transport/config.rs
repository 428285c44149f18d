//! The values behind `RedisOptions`, which every node of a store shares.

use std::time::Duration;

use crate::store::support::credentials::CredentialsProvider;

pub(crate) const HOUR: Duration = Duration::from_secs(3600);
/// The default and maximum retention of records. By default, lockers only collect older ones, which is a no-op here:
/// the server expires them, unless its eviction policy rules out key TTLs.
pub(crate) const RETENTION: Duration = Duration::from_secs(7 * 24 * 3600);

#[derive(Clone)]
pub(crate) struct Config {
    pub(crate) allow_eviction: bool,
    pub(crate) retention: Duration,
    pub(crate) replicas: u32,
    pub(crate) credentials_provider: Option<CredentialsProvider>,
}

impl Default for Config {
    fn default() -> Self {
        Self { allow_eviction: false, retention: RETENTION, replicas: 0, credentials_provider: None }
    }
}
