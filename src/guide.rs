//! One topic a page: recipes, stores, fencing, guarantees, errors, operations, the command `lockattr`, measurements, and how to write a store.
//!
//! This module exists in the documentation only. Its pages are the files of `docs/`.

// The first definition of a link counts. So these lead to the pages here, and those at the end of each file, which lead to
// other files, serve readers of the repository.
macro_rules! pages {
    ($($name:ident: $file:literal $([needs $feature:literal])? $({ $($inner:tt)* })?)*) => {$(
        #[doc = include_str!("guide/links.md")]
        #[doc = include_str!(concat!("../", $file))]
        // Examples that name a driver are tested when its feature is enabled.
        $(#[cfg(any(not(doctest), feature = $feature))])?
        pub mod $name { $(pages! { $($inner)* })? }
    )*};
}

pages! {
    recipes: "docs/recipes.md"
    stores: "docs/stores.md" [needs "redis"]
    fencing: "docs/fencing.md" [needs "postgres"]
    guarantees: "docs/guarantees.md"
    errors: "docs/errors.md"
    operations: "docs/operations.md"
    command: "docs/cli.md"
    measurements: "docs/measurements.md" {
        torture: "docs/measurements/torture.md"
        peers: "docs/measurements/peers/README.md"
    }
    store_authors: "docs/store_authors.md"
}
