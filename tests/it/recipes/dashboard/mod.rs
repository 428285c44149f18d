//! The Grafana dashboard's queries, run by `promtool` on what the manual's exporter renders.

use std::collections::BTreeMap;
use std::future::pending;
use std::process::Command;
use std::time::{Duration, UNIX_EPOCH};

use lockattr::store::{Fault, FaultStore, Faults, MemoryStore, Verb};
use lockattr::{Locker, SimMachine};
use serde_json::{Value, json};
use tokio::time::sleep;

include!("guide.rs");

const MINUTE: Duration = Duration::from_secs(60);
const TARGET: &str = r#"job="shop",instance="a""#;

/// Makes one of each event that the dashboard shows. The guard that it leaks stays held, and so does its waiter.
async fn play_faults(locker: &Locker, faults: &Faults, round: u32) {
    let order = locker.lock(format!("order:{round}")).metrics_name("order");
    let crashed = order.clone().renew(false).await.unwrap();
    assert!(order.clone().wait(MINUTE / 10).await.unwrap_err().is_busy());
    let successor = order.clone().wait(2 * MINUTE).await.unwrap();
    drop(crashed);

    faults.always(Verb::Renew, Fault::Refuse);
    faults.always(Verb::Acquire, Fault::Refuse);
    successor.lost().await;
    locker.lock("unnamed").await.unwrap_err();
    faults.heal();
    drop(successor);

    order.clone().wait(MINUTE).run(async |_| sleep(MINUTE).await).await.unwrap();
    std::mem::forget(order.clone().await.unwrap());
    tokio::spawn(order.wait(60 * MINUTE).acquire());

    for (name, result) in [("report", Ok(())), ("digest", Err("it fails"))] {
        let job = locker.lock(format!("{name}:{round}")).label(name).wait(60 * MINUTE);
        tokio::spawn(job.on_schedule(super::daily_in(0), async move |_| result));
    }

    locker.lock("backfill").metrics_name("backfill").lead(async |_| sleep(MINUTE).await).await.unwrap();
}

/// Turns consecutive scrapes into `promtool`'s input, with the labels and the series that Prometheus would add.
fn input_series(scrapes: &[String]) -> Vec<Value> {
    let mut series = BTreeMap::from([(format!("up{{{TARGET}}}"), vec!["1"; scrapes.len()])]);
    for (index, scrape) in scrapes.iter().enumerate() {
        for sample in scrape.lines().filter(|line| line.starts_with("lockattr_")) {
            let (name, value) = sample.rsplit_once(' ').unwrap();
            let name = name.replacen('{', &format!("{{{TARGET},"), 1);
            series.entry(name).or_insert_with(|| vec!["_"; scrapes.len()])[index] = value;
        }
    }
    series.into_iter().map(|(name, values)| json!({ "series": name, "values": values.join(" ") })).collect()
}

/// Expects that `query`, with Grafana's variables set to "All", gives `samples`.
fn expect(query: &str, samples: &Value) -> Value {
    let query = query.replace("$job", "shop").replace("$template", ".*").replace("$__rate_interval", "4m");
    json!({ "expr": query, "eval_time": "1m", "exp_samples": samples })
}

/// A series of zeros or NaNs does not count, since it would also match an event that never happened.
fn expect_values(query: &str) -> Value {
    expect(&format!("group(abs({query}) > 0)"), &json!([{ "labels": "{}", "value": 1 }]))
}

fn checks(dashboard: &Value) -> Vec<Value> {
    let mut checks = Vec::new();
    for variable in dashboard["templating"]["list"].as_array().unwrap() {
        if variable["type"] == "query" {
            let arguments = variable["query"].as_str().unwrap().strip_prefix("label_values(").unwrap();
            let (selector, label) = arguments.trim_end_matches(')').rsplit_once(", ").unwrap();
            checks.push(expect_values(&format!("{selector} unless on ({label}) vector(1)")));
        }
    }

    for panel in dashboard["panels"].as_array().unwrap() {
        for target in panel["targets"].as_array().unwrap() {
            let query = target["expr"].as_str().unwrap();
            checks.push(expect_values(query));

            if query.contains("lockattr_wait_seconds") || query.contains("lockattr_hold_seconds") {
                checks.push(expect_values(&query.replace("$template", "order")));
                checks.push(expect(&query.replace("$template", "backfill|outbox"), &json!([])));
            }
        }
    }
    checks
}

#[tokio::test(start_paused = true)]
async fn every_query_matches_the_exported_series() {
    let exporter = install_exporter().unwrap();
    let server = SimMachine::new(0);
    let started = server.now();
    let date = UNIX_EPOCH.elapsed().unwrap();
    let store = MemoryStore::with_clock(move || (server.now(), date + server.now().since(started)));
    let store = FaultStore::new(store);
    let locker = Locker::simulated(store.clone(), &SimMachine::new(1));

    let election = locker.lock("outbox").metrics_name("outbox");
    tokio::spawn(election.lead_forever(async |_| pending::<anyhow::Result<()>>().await));
    let mut scrapes = Vec::new();
    for round in 0..2 {
        play_faults(&locker, &store.faults(), round).await;
        scrapes.push(exporter.render());
    }

    let dashboard = serde_json::from_str(include_str!("../../../../examples/prometheus/dashboard.json"));
    let checks = checks(&dashboard.unwrap());
    assert!(checks.len() > 20, "{checks:?}");
    let test =
        json!({ "interval": "1m", "input_series": input_series(&scrapes), "promql_expr_test": checks });

    // JSON is YAML too.
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, json!({ "tests": [test] }).to_string()).unwrap();
    let mut promtool = Command::new("promtool");
    let output = promtool.args(["test", "rules"]).arg(file.path()).output().expect("promtool is installed");
    let report = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(output.status.success(), "{report}");
}
