//! Audit findings that several backends report.

use crate::store::contract::{Finding, Level};

/// The finding for a cluster that cannot tolerate the loss of one member.
pub(crate) const FEW_MEMBERS_FINDING: &str = "the cluster has fewer than three members, so locking stops while one is down, \
                                      and a single member loses all locks with its disk; add members";

/// The finding for replicas that may lag on a SQL server that keeps no marker. They need not be candidates for a failover,
/// so the level stays.
#[cfg(any(feature = "postgres", feature = "mysql"))]
pub(crate) fn unprotected_replica_finding(cause: &str, remedy: &str) -> Finding {
    let text =
        format!("{cause}, so promoting one that lags can lose locks, and no grace period follows; {remedy}");
    Finding::new(Level::P2, text).for_setup()
}

/// Whether a grace period keeps a lost lock from getting a second holder.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) enum Protection {
    #[default]
    On,
    Off(&'static str),
    /// Off by the user's choice or by the server's design, so that there is nothing to repair.
    Waived(&'static str),
}

impl Protection {
    pub(crate) const TURNED_OFF: Self = Self::Waived("`lockattr_grace` is 0");

    /// The finding for a server that can lose writes. `cause` ends with the event, as in "…, so a failover".
    pub(crate) fn loss_finding(self, cause: &str, remedy: &str) -> Finding {
        let unprotected = || Finding::new(Level::None, format!("{cause} can lose locks; {remedy}"));
        match self {
            Self::On => Finding::new(
                Level::P2,
                format!("{cause} can cancel holders, and lose tickets, pauses and the records of finished jobs; {remedy}"),
            )
            .for_setup(),
            Self::Off(_) => unprotected(),
            Self::Waived(_) => unprotected().for_setup(),
        }
    }

    pub(crate) fn finding_if_off(self) -> Option<Finding> {
        let (Self::Off(why) | Self::Waived(why)) = self else { return None };
        let text = format!(
            "there is no grace period, so a lock that the server loses can get a second holder: {why}"
        );
        Some(Finding::new(Level::P2, text))
    }
}
