//! Takeover journals: no panic, an exact round trip, and a window only for a provisional owner.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| lockattr_runtime::fuzz_journal(bytes));
