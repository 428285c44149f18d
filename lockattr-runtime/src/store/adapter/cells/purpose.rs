//! What the current call of [`Cells`](super::Cells) is for, so that a store can queue renewals apart from other requests.

tokio::task_local! {
    static CURRENT: Purpose;
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    Renewal,
    Release,
    /// The write of any other operation. Behind a burst of reads, every acquisition would time out half done.
    Write,
    Read,
}

impl Purpose {
    pub(crate) fn current() -> Self {
        CURRENT.try_with(|purpose| *purpose).unwrap_or(Self::Read)
    }

    /// Gives this purpose to the calls that `work` makes, unless they are part of an operation that has one.
    pub(crate) fn scope<F: Future>(self, work: F) -> impl Future<Output = F::Output> {
        let outer = Self::current();
        CURRENT.scope(if outer == Self::Read { self } else { outer }, work)
    }
}
