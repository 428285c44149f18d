//! Compiles the targets in `fuzz/` as modules, with this crate standing in for libFuzzer.
#![cfg(all(target_os = "linux", not(test)))]
#![allow(dead_code, unused_attributes, reason = "each module is the root of a program elsewhere")]

extern crate self as libfuzzer_sys;

macro_rules! fuzz_target {
    ($(init: $init:expr,)? |$input:ident: $type:ty| $body:expr) => {
        fn target($input: $type) {
            $($init;)?
            $body
        }
    };
}
use fuzz_target;

#[path = "../../fuzz/fuzz_targets"]
mod targets {
    mod group;
    mod journal;
    mod record;
    mod template;
    mod ticket;
    mod url;
}
