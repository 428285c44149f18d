//! Opens a quorum from URLs. This is here because no backend may depend on URL dispatch.

use crate::error::{LockError, setup_error};
use crate::store::backend::quorum::{Quorum, QuorumOptions};
use crate::store::support::scheme::resolve_scheme_alias;

impl Quorum {
    /// Connects to a quorum of the stores at `urls`, with the default [`QuorumOptions`]. They may be of
    /// different kinds.
    ///
    /// Redis stores connect on first use, so their servers may be down. Other stores connect immediately.
    ///
    /// # Errors
    ///
    /// Returns the errors of [`Quorum::new`], [`LockError::Setup`] if a URL is invalid or repeated, and
    /// [`LockError::Store`] if a store other than Redis cannot be opened. No error contains a password.
    pub async fn connect<U: AsRef<str>>(urls: impl IntoIterator<Item = U>) -> Result<Self, LockError> {
        QuorumOptions::new().connect(urls).await
    }
}

impl QuorumOptions {
    /// Adds the stores at `urls` and builds the quorum. See [`Quorum::connect`].
    ///
    /// # Errors
    ///
    /// See [`Quorum::connect`].
    pub async fn connect<U: AsRef<str>>(
        mut self,
        urls: impl IntoIterator<Item = U>,
    ) -> Result<Quorum, LockError> {
        let urls: Vec<_> = urls.into_iter().collect();
        for (index, url) in urls.iter().enumerate() {
            let url = url.as_ref();
            if !url.starts_with("memory:")
                && urls[..index]
                    .iter()
                    .any(|other| resolve_scheme_alias(other.as_ref()) == resolve_scheme_alias(url))
            {
                let reason = format!(
                    "URL number {} of the quorum is a duplicate and would vote twice; use distinct stores",
                    index + 1
                );
                return Err(setup_error(reason));
            }
        }
        for url in urls {
            self.nodes.push(super::connect_quorum_member(url.as_ref()).await?);
        }
        self.open()
    }
}
