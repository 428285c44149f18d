//! The worker for the previous release, built by `build.sh`.

use std::time::Duration;

fn main() -> Result<(), lockattr_previous::Failure> {
    let arguments: Vec<_> = std::env::args().collect();
    let [_, version, url, expiry] = &arguments[..] else { return Err("usage: VERSION URL EXPIRY_MS".into()) };
    lockattr_previous::work("lockattr", version, url, Duration::from_millis(expiry.parse()?))
}
