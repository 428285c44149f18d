//! The values behind `RedisOptions`, which every node of a store shares.

use std::time::Duration;

use crate::store::support::credentials::Giver;

pub(crate) const HOUR: Duration = Duration::from_secs(3600);
/// The longest and the usual time that records stay. Lockers ask for older ones by default, and get none removed: the server
/// does that, except where it evicts.
pub(crate) const RETENTION: Duration = Duration::from_secs(7 * 24 * 3600);

#[derive(Clone)]
pub(crate) struct Config {
    pub(crate) allow_eviction: bool,
    pub(crate) retention: Duration,
    pub(crate) replicas: u32,
    pub(crate) giver: Option<Giver>,
}

impl Default for Config {
    fn default() -> Self {
        Self { allow_eviction: false, retention: RETENTION, replicas: 0, giver: None }
    }
}
