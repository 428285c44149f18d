//! Each feature pulls in its own driver and no other. Without features there is no driver.

use std::collections::BTreeSet;
use std::process::Command;

/// Each feature, with the crates that it pulls in. None of these is a dependency by default.
const FEATURES: &[(&str, &[&str])] = &[
    ("dynamodb", &["object-store", "reqwest", "rustls", "aws-lc-rs", "tokio-rustls", "tokio-macros"]),
    ("etcd", &["etcd-client", "tonic", "prost", "tokio-macros"]),
    ("etcd-tls", &["etcd-client", "tonic", "prost", "tokio-macros", "rustls", "aws-lc-rs", "tokio-rustls"]),
    ("etcd-tls-no-provider", &["etcd-client", "tonic", "prost", "tokio-macros", "rustls", "tokio-rustls"]),
    ("kubernetes", &["kube-client", "k8s-openapi", "rustls", "aws-lc-rs", "tokio-rustls"]),
    ("kubernetes-core", &["kube-client", "k8s-openapi", "rustls", "tokio-rustls"]),
    ("mongodb", &["mongodb", "bson", "rustls", "aws-lc-rs", "tokio-rustls", "tokio-macros"]),
    ("mongodb-bson2", &["mongodb", "bson", "rustls", "aws-lc-rs", "tokio-rustls", "tokio-macros"]),
    ("mongodb-core", &["mongodb", "tokio-macros"]),
    (
        "mongodb-srv",
        &["mongodb", "bson", "rustls", "aws-lc-rs", "tokio-rustls", "tokio-macros", "hickory-resolver"],
    ),
    ("mysql", &["sqlx", "sqlx-mysql"]),
    ("mysql-tls", &["sqlx", "sqlx-mysql", "rustls", "aws-lc-rs"]),
    ("nats", &["async-nats", "rustls", "aws-lc-rs", "tokio-rustls", "tokio-macros"]),
    ("nats-no-provider", &["async-nats", "rustls", "tokio-rustls", "tokio-macros"]),
    ("postgres", &["sqlx", "sqlx-postgres"]),
    ("postgres-tls", &["sqlx", "sqlx-postgres", "rustls", "aws-lc-rs"]),
    ("redis", &["redis"]),
    ("redis-tls", &["redis", "rustls", "aws-lc-rs", "tokio-rustls"]),
    ("redis-tls-no-provider", &["redis", "rustls", "tokio-rustls"]),
    ("s3", &["object-store", "reqwest", "rustls", "aws-lc-rs", "tokio-rustls", "tokio-macros"]),
    ("sqlite", &["sqlx", "sqlx-sqlite", "libsqlite3-sys"]),
    ("sqlite-system", &["sqlx", "sqlx-sqlite", "libsqlite3-sys"]),
    ("zookeeper", &["zookeeper-client", "async-io"]),
    ("cron", &["croner"]),
    ("metrics", &["metrics"]),
    ("metrics-0-24", &["metrics"]),
    ("metrics-0-25", &["metrics"]),
    ("testing", &["tokio-macros"]),
];

/// A line in Cargo's `format` for each crate that a program with these features of lockattr links.
fn dependency_tree(features: &[&str], format: &str) -> String {
    let output = Command::new(env!("CARGO"))
        .args(["tree", "--package", "lockattr", "--edges", "normal", "--prefix", "none", "--format", format])
        .args(["--locked", "--no-default-features", "--features", &features.join(",")])
        .current_dir(env!("CARGO_MANIFEST_DIR"))
        .output()
        .expect("cargo starts");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

fn linked_crates(features: &[&str]) -> BTreeSet<String> {
    // Cargo marks a crate that it has already listed with `(*)`.
    let name = |line: &str| line.trim_end_matches("(*)").trim().replace('_', "-");
    dependency_tree(features, "{lib}").lines().map(name).collect()
}

#[test]
fn without_features_there_is_no_driver() {
    let crates = linked_crates(&[]);
    assert!(crates.contains("tokio") && crates.contains("lockattr-runtime"), "{crates:?}");
    for &(feature, drivers) in FEATURES {
        for driver in drivers {
            assert!(!crates.contains(*driver), "{driver} comes without the feature {feature}");
        }
    }
    let (count, max) = (crates.len(), 40);
    assert!(count <= max, "{count} crates without any feature, at most {max} are allowed: {crates:?}");
}

#[test]
fn a_feature_brings_its_own_driver_and_no_other() {
    for &(feature, own) in FEATURES {
        let crates = linked_crates(&[feature]);
        // With two crypto providers, an application's own TLS code can panic.
        assert!(!crates.contains("ring"), "ring with {feature} alone");
        for &(other, drivers) in FEATURES {
            for driver in drivers {
                let expected = own.contains(driver);
                assert_eq!(crates.contains(*driver), expected, "{driver} of {other} with {feature} alone");
            }
        }
    }
}

/// The tests of the reported values cannot show this, since they are built with every feature.
#[test]
fn metrics_selects_both_versions_and_each_numbered_feature_only_its_own() {
    for (feature, expected) in
        [("metrics", &["0.24", "0.25"][..]), ("metrics-0-24", &["0.24"]), ("metrics-0-25", &["0.25"])]
    {
        let tree = dependency_tree(&[feature], "{p}");
        let versions: BTreeSet<_> = tree
            .lines()
            .filter_map(|line| Some(line.strip_prefix("metrics v")?.rsplit_once('.')?.0))
            .collect();
        assert_eq!(Vec::from_iter(versions), expected, "with {feature} alone");
    }
}
