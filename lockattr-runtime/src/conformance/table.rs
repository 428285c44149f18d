//! Compares the `supports` rows of `conformance!` with what the store reports.

use super::fixture::block_on;
use crate::store::{Feature, Store};

const FEATURES: [(&str, Feature); 10] = [
    ("shared", Feature::Shared),
    ("permits", Feature::Permits),
    ("atomic_many", Feature::AtomicMany),
    ("keep", Feature::Keep),
    ("once_per", Feature::OncePer),
    ("token_blocks", Feature::TokenBlocks),
    ("token_floor", Feature::TokenFloor),
    ("watch", Feature::Watch),
    ("one_step", Feature::OneStep),
    ("queue", Feature::Queue),
];

/// Panics if a row and the store differ.
#[doc(hidden)]
pub fn check<S: Store, W: Future<Output = S>>(open: impl Fn(String) -> W, rows: &[(&str, bool)]) {
    block_on(async {
        let store = open("the_table_is_what_the_store_says".to_owned()).await;
        for (name, feature) in FEATURES {
            let row = rows.iter().find(|(row, _)| *row == name);
            assert_eq!(
                row,
                Some(&(name, store.supports(feature))),
                "the `{name}` row does not match `Store::supports`"
            );
        }
        // A store may have a watch that does not report every release.
        assert!(store.watch().is_some() || !store.supports(Feature::Watch), "`watch` and `supports` differ");
    });
}
