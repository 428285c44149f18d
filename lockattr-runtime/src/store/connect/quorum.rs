//! Opens a quorum from URLs. This is here because no backend may depend on URL dispatch.

use crate::error::LockError;
use crate::store::backend::quorum::{Quorum, QuorumOptions};
use crate::store::support::scheme::normalize;

impl Quorum {
    /// A quorum of the stores that these URLs name, with the default [`QuorumOptions`]. The stores may be of
    /// different kinds.
    ///
    /// Redis servers may be down: the first request connects to each of them. Other stores are opened at once.
    ///
    /// # Errors
    ///
    /// The errors of [`Quorum::new`], [`LockError::Setup`] if a URL is wrong or given twice, and
    /// [`LockError::Store`] if a store other than Redis cannot be opened. Neither error shows a password.
    pub async fn connect<U: AsRef<str>>(urls: impl IntoIterator<Item = U>) -> Result<Self, LockError> {
        QuorumOptions::new().connect(urls).await
    }
}

impl QuorumOptions {
    /// Adds the stores that these URLs name, and makes the quorum. See [`Quorum::connect`].
    ///
    /// # Errors
    ///
    /// Those of [`Quorum::connect`].
    pub async fn connect<U: AsRef<str>>(
        mut self,
        urls: impl IntoIterator<Item = U>,
    ) -> Result<Quorum, LockError> {
        let urls: Vec<_> = urls.into_iter().collect();
        for (index, url) in urls.iter().enumerate() {
            let url = url.as_ref();
            if !url.starts_with("memory:")
                && urls[..index].iter().any(|other| normalize(other.as_ref()) == normalize(url))
            {
                let reason = format!(
                    "number {} of the quorum's URLs repeats an earlier one, and would count twice; each store must \
                     be different",
                    index + 1
                );
                return Err(LockError::Setup { reason });
            }
        }
        for url in urls {
            self.nodes.push(super::node(url.as_ref()).await?);
        }
        self.open()
    }
}
