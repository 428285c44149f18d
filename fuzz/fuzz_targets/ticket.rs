//! Tickets: no panic, an exact round trip, and no key that a store could not hold.
#![no_main]

use data_encoding::BASE64URL_NOPAD;
use lockattr_runtime::Ticket;
use sha2::{Digest as _, Sha256};

fn check(text: &str) {
    if let Ok(ticket) = text.parse::<Ticket>() {
        assert_eq!(ticket.expose_secret(), text.trim());
        assert!((1..=255).contains(&ticket.key().len()) && !ticket.key().contains(char::is_control));
    }
}

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    check(&String::from_utf8_lossy(bytes));
    // With a correct checksum, mutations reach the fields.
    let payload = [bytes, &Sha256::digest(bytes)[..4]].concat();
    check(&format!("lockattr1.{}", BASE64URL_NOPAD.encode(&payload)));
});
