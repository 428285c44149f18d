//! Generates the `conformance!` macro from the list of cases.

macro_rules! suite {
    (
        ($d:tt)
        rows: $($row:ident)*;
        $($theme:ident { $($case:ident $(needs $($need:ident)+)?;)* })*
    ) => {
        /// The cases, by theme. [`conformance!`](crate::conformance!) calls them.
        #[doc(hidden)]
        pub mod cases {
            $(pub mod $theme {
                use std::future::Future;
                use std::pin::Pin;

                use crate::conformance::{Bench, $theme};
                use crate::store::Store;

                $(pub fn $case<S: Store>(bench: &Bench<S>) -> Pin<Box<dyn Future<Output = ()> + '_>> {
                    Box::pin($theme::$case(bench))
                })*
            })*
        }

        /// Generates the conformance tests for a store. See the [module
        /// documentation](mod@crate::conformance).
        #[macro_export]
        macro_rules! conformance {
            (
                name: $d name:ident,
                open: $d open:expr,
                supports: { $($row: $d $row:tt),* $d (,)? } $d (,)?
            ) => {
                mod $d name {
                    #[allow(unused_imports)]
                    use super::*;

                    fn open(
                        storage: ::std::string::String,
                    ) -> impl ::std::future::Future<Output = impl $crate::store::Store> + Send {
                        ($d open)(storage)
                    }

                    mod table {
                        #[test]
                        fn the_table_is_what_the_store_says() {
                            $crate::conformance::check_table(
                                super::open,
                                &[$((stringify!($row), $crate::__conformance_row!($d $row))),*],
                            );
                        }
                    }

                    $(mod $theme {
                        $($crate::__conformance_case! {
                            [$($($d $need)+)?]
                            fn $case() {
                                $crate::conformance::run(
                                    super::open,
                                    stringify!($case),
                                    concat!(module_path!(), "::", stringify!($case)),
                                    $crate::conformance::cases::$theme::$case,
                                );
                            }
                        })*
                    })*
                }
            };
        }
    };
}

pub(super) use suite;

/// One test: it always runs, or is ignored with the reason from the store's row.
#[doc(hidden)]
#[macro_export]
macro_rules! __conformance_case {
    ([] $($test:tt)*) => {
        #[test]
        $($test)*
    };
    ([yes $(yes)?] $($test:tt)*) => {
        #[test]
        $($test)*
    };
    ([$(yes)? $why:literal $($more:tt)?] $($test:tt)*) => {
        #[test]
        #[ignore = $why]
        $($test)*
    };
}

/// Whether a row is `yes`.
#[doc(hidden)]
#[macro_export]
macro_rules! __conformance_row {
    (yes) => {
        true
    };
    ($why:literal) => {
        false
    };
}
