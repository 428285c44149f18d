//! An operator's requests to a store.

use std::time::Duration;

use super::{FencingToken, Forced, Paused, Reopened};

/// What [`Store::administer`](crate::store::Store::administer) does to a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum AdminAction {
    /// Ends the lease or minimum hold that has this token, regardless of its owner, and returns [`Administered::Forced`].
    ///
    /// The token is incremented and the former owner becomes [spent](crate::lease::Acquired::Spent). This also applies
    /// to an expired lease, until the key is released or granted again. For a shared key, the token is the last one
    /// issued, and all leases end.
    ForceRelease(FencingToken),
    /// Ends the lease of the one reader or permit holder that was granted this token, as if it had released the key
    /// without a minimum hold, and returns [`Administered::Forced`]. It must never end other leases.
    ForceReleaseHolder(FencingToken),
    /// Keeps the key of a `once_per` job unavailable for this long, without a grant, and returns
    /// [`Administered::Paused`]. Zero ends such a pause.
    ///
    /// Until it ends, reject every acquisition with [`TakenReason::Paused`](crate::lease::TakenReason::Paused), and set
    /// [`Record::is_paused`](crate::lease::Record::is_paused). No other request may end the pause. Afterwards, a used
    /// window must still be used.
    Pause(Duration),
    /// Forgets when the key was last granted, so that `once_per` allows another grant in the current window, and returns
    /// [`Administered::Reopened`].
    ///
    /// The key must be free and this must be the record's token, which then grows by one. A delayed duplicate of this
    /// request therefore cannot reopen the window again.
    Reopen(FencingToken),
}

/// The outcome of an [`AdminAction`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Administered {
    /// Of either kind of forced release.
    Forced(Forced),
    /// Of a pause.
    Paused(Paused),
    /// Of reopening a window.
    Reopened(Reopened),
}

impl Administered {
    pub(crate) fn forced(self) -> Option<Forced> {
        if let Self::Forced(forced) = self { Some(forced) } else { None }
    }

    pub(crate) fn paused(self) -> Option<Paused> {
        if let Self::Paused(paused) = self { Some(paused) } else { None }
    }

    pub(crate) fn reopened(self) -> Option<Reopened> {
        if let Self::Reopened(reopened) = self { Some(reopened) } else { None }
    }
}
