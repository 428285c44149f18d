//! Oversized kubeconfigs, and the files and plugins that they name, are refused.

use std::fmt::Write as _;
use std::fs;

use lockattr::LockError;
use lockattr::store::KubernetesStore;

use super::responses::listen;
use crate::stores::common::retryable_error;

async fn connect(user: &str, edit: impl Fn(String) -> String) -> Result<KubernetesStore, LockError> {
    let (url, [kubeconfig, _ca]) = listen(axum::Router::new(), user).await;
    fs::write(&kubeconfig, edit(fs::read_to_string(&kubeconfig).unwrap())).unwrap();
    KubernetesStore::connect(&url).await
}

#[track_caller]
fn assert_refused(result: &Result<KubernetesStore, LockError>, words: &[&str]) {
    let Err(LockError::Setup { reason, .. }) = result else { panic!("{words:?}: {result:?}") };
    assert!(words.iter().all(|word| reason.contains(word)), "{reason}");
}

#[tokio::test]
async fn deep_nesting_does_not_overflow_the_stack() {
    let nested = |depth: usize| format!("\nextra:\n{}1\n", "- ".repeat(depth - 1));
    connect("", |config| config + &nested(32)).await.unwrap();
    for depth in [33, 1900] {
        assert_refused(&connect("", |config| config + &nested(depth)).await, &["32 levels", "line 5"]);
    }

    // No line is deep, but each one contains the last.
    let mut aliases = "\na0: &a0 1\n".to_owned();
    for n in 1..90 {
        writeln!(aliases, "a{n}: &a{n} {}*a{}{}", "[".repeat(20), n - 1, "]".repeat(20)).unwrap();
    }
    assert_refused(&connect("", |config| config + &aliases).await, &["32 levels", "line"]);

    let plugin = format!("exec: {{ command: echo, args: ['{}1'] }}", "- ".repeat(1900));
    assert!(retryable_error(connect(&plugin, |config| config).await).contains("ExecCredential"));
}

#[tokio::test]
async fn a_huge_file_is_refused_if_it_would_be_read() {
    let file = tempfile::NamedTempFile::new().unwrap();
    file.as_file().set_len(17 << 20).unwrap();
    let huge = file.path().display();

    let url = format!("kubernetes://locks?kubeconfig={huge}");
    assert_refused(&KubernetesStore::connect(&url).await, &["kubeconfig", "16 MiB"]);
    for field in ["client-certificate", "client-key", "tokenFile"] {
        assert_refused(&connect(&format!("{field}: '{huge}'"), |config| config).await, &[field, "16 MiB"]);
    }
    let ca = format!("certificate-authority: '{huge}', unused:");
    let result = connect("", |config| config.replace("certificate-authority:", &ca)).await;
    assert_refused(&result, &["certificate-authority", "16 MiB"]);

    let unused = format!("users: [{{ name: other, user: {{ tokenFile: '{huge}' }} }}, ");
    connect("", |config| config.replace("users: [", &unused)).await.unwrap();
}
