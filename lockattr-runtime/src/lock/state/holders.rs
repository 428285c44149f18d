//! Builds the description of a call's holder. The calls of one key template share theirs.

use std::sync::{Arc, OnceLock};

use crate::error::Locked;
use crate::lease::{Holder, label};

/// A fixed-size cache, indexed by the template's address. A template whose slot is taken is not cached.
#[derive(Default)]
pub(crate) struct HolderCache([OnceLock<Arc<Holder>>; 31]);

impl HolderCache {
    /// Describes a call of `process` for the lock `name`. The default `label` is the lock's template.
    pub(crate) fn for_call(&self, process: &Holder, name: &Locked, label: Option<&str>) -> Arc<Holder> {
        let template = name.metric_label();
        if label.is_none() && !template.is_empty() {
            let cached =
                self.0[template.as_ptr().addr() % self.0.len()].get_or_init(|| describe(process, template));
            if cached.label == template {
                return Arc::clone(cached);
            }
        }
        describe(process, label.unwrap_or(name.template()))
    }
}

fn describe(process: &Holder, text: &str) -> Arc<Holder> {
    Arc::new(Holder::new(process.host.clone(), process.pid, label::from_user(text)))
}
