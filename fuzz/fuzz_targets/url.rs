//! Store URLs, password files and kubeconfigs: no panic, no password in an error, and a percent-encoded password is
//! decoded unchanged.
#![no_main]

use lockattr_runtime::store::fuzzing::{cluster_password, kubeconfig, password_file, pgpass, url_error};

/// Put into the URL only by this target, and only as part of a password.
const SECRET: &str = "hunter2";

libfuzzer_sys::fuzz_target!(init: hide_password_file(), |input: &str| {
    password_file(input);
    pgpass(input);
    kubeconfig(input);
    let url = input.trim();
    if url_error(url).is_some_and(|error| error.contains(SECRET)) || url.to_lowercase().contains(SECRET) {
        return;
    }
    let Some((scheme, rest)) = url.split_once("://").filter(|(scheme, _)| !scheme.contains(':')) else {
        return;
    };
    let separator = if rest.contains('?') { '&' } else { '?' };
    assert_hidden(&format!("{url}{separator}password={SECRET}"));

    // Users forget to encode passwords, so the fuzzer chooses the characters in the middle.
    let Some((password, place)) = rest.rsplit_once('@') else { return };
    assert_hidden(&format!("{scheme}://ann:{SECRET}{password}{SECRET}@{place}"));

    let encoded: String = password.bytes().map(|byte| format!("%{byte:02x}")).collect();
    assert_eq!(cluster_password(&format!("etcd://ann:{encoded}@host")).as_deref(), Some(password));
});

fn assert_hidden(url: &str) {
    let error = url_error(url).unwrap_or_default();
    assert!(!error.contains(SECRET), "{url:?} shows its password: {error}");
}

/// Parsing a PostgreSQL URL without a password reads the user's password file.
fn hide_password_file() {
    // SAFETY: libFuzzer calls this before it starts any thread.
    unsafe {
        std::env::set_var("HOME", "/nonexistent");
        std::env::remove_var("PGPASSFILE");
    }
}
