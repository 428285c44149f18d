//! The spans of a guard that the keeper acquires or releases for a blocked thread. That thread opens and closes them,
//! because the keeper must not.

use tracing::Span;

use super::Guard;
use crate::observe;

impl Guard {
    /// Opens the hold's span, which a guard from the keeper lacks.
    pub(crate) fn with_hold_span(mut self) -> Self {
        self.span =
            observe::hold_span(self.hold.first_key_name(), self.inner.store.name(), self.hold.tokens.first());
        self
    }

    /// Closes the spans of this guard's holds, and returns the span for its release on the keeper.
    pub(crate) fn swap_for_release_span(&mut self) -> Span {
        self.span = Span::none();
        for guard in &mut self.reentered_guards {
            guard.span = Span::none();
        }
        observe::release_span(self.hold.first_key_name(), self.inner.store.name())
    }
}
