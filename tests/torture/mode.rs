//! How a call locks its keys: exclusively, as a reader, or with a permit.

use serde::{Deserialize, Serialize};

use crate::random::Random;

/// The number of permits of a key that has permits.
const PERMITS: u32 = 2;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum LockMode {
    #[default]
    Alone,
    Reads,
    /// One of this many permits.
    Permit(u32),
}

impl LockMode {
    /// Picks a random mode for the keys with these numbers. Even keys have permits, and odd ones have readers. Some
    /// calls are exclusive regardless.
    pub(crate) fn random(random: &mut Random, keys: &[usize]) -> Self {
        match keys {
            _ if random.percent(20) => Self::Alone,
            keys if keys.iter().all(|key| key % 2 == 0) => Self::Permit(PERMITS),
            [_] => Self::Reads,
            _ => Self::Alone,
        }
    }

    /// Whether a holder in this mode may hold the key together with holders in the `others` modes.
    pub(crate) fn is_compatible_with(self, mut others: impl ExactSizeIterator<Item = Self>) -> bool {
        let max_others = match self {
            Self::Alone => 0,
            Self::Reads => usize::MAX,
            Self::Permit(permits) => usize::try_from(permits).map_or(usize::MAX, |permits| permits - 1),
        };
        others.len() <= max_others && others.all(|other| other == self)
    }
}
