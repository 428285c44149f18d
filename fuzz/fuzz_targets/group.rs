//! Group labels: no panic in the parser or in a request on its result, and a stable round trip.
#![no_main]

libfuzzer_sys::fuzz_target!(|label: &str| lockattr_runtime::store::fuzzing::group_label(label));
