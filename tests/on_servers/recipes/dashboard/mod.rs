//! The Grafana dashboard's queries, run by `promtool` on what the manual's exporter renders.

use std::collections::BTreeMap;
use std::future::pending;
use std::process::Command;
use std::time::Duration;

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
        let soon = lockattr::Schedule::every(MINUTE / 2).unwrap();
        tokio::spawn(job.on_schedule(soon, async move |_| result));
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

/// The query of `target`, with Grafana's variables set to "All", and its data source at the default of 15 seconds.
fn query_of(target: &Value) -> String {
    let seconds = match target["interval"].as_str() {
        Some(interval) => 60 * interval.strip_suffix('m').unwrap().parse::<u32>().unwrap(),
        None => 15,
    };
    target["expr"].as_str().unwrap().replace("$__rate_interval", &format!("{}s", 4 * seconds))
}

/// Expects that `query` has a series just after the second scrape, or that it has none.
fn expect(query: &str, has_series: bool) -> Value {
    let query = query.replace("$job", "shop").replace("$template", ".*");
    let samples = if has_series { json!([{ "labels": "{}", "value": 1 }]) } else { json!([]) };
    json!({ "expr": format!("group({query})"), "eval_time": "70s", "exp_samples": samples })
}

/// A series of zeros or NaNs does not count, since it would also match an event that never happened.
fn expect_values(query: &str) -> Value {
    expect(&format!("abs({query}) > 0"), true)
}

fn dashboard() -> Value {
    serde_json::from_str(include_str!("../../../../examples/prometheus/dashboard.json")).unwrap()
}

/// Whether `target` draws the line that says that nothing has happened.
fn says_none(target: &Value) -> bool {
    target["legendFormat"].as_str().unwrap().starts_with("none")
}

/// Runs `checks` on `series` that were scraped once a minute, which is Prometheus's default.
fn run_promtool(series: &[Value], checks: &[Value]) {
    let test = json!({ "interval": "1m", "input_series": series, "promql_expr_test": checks });

    // JSON is YAML too.
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, json!({ "tests": [test] }).to_string()).unwrap();
    let mut promtool = Command::new("promtool");
    let output = promtool.args(["test", "rules"]).arg(file.path()).output().expect("promtool is installed");
    let report = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(output.status.success(), "{report}");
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
            let query = query_of(target);
            checks.push(if says_none(target) { expect(&query, false) } else { expect_values(&query) });

            if query.contains("lockattr_wait_seconds") || query.contains("lockattr_hold_seconds") {
                checks.push(expect_values(&query.replace("$template", "order")));
                checks.push(expect(&query.replace("$template", "backfill|outbox"), false));
            }
        }
    }
    checks
}

#[tokio::test(start_paused = true)]
async fn every_query_matches_the_exported_series() {
    let exporter = install_exporter().unwrap();
    let server = SimMachine::new(0);
    let store = MemoryStore::with_clock(move || (server.now(), server.wall()));
    let store = FaultStore::new(store);
    let locker = Locker::simulated(store.clone(), &SimMachine::new(1));

    let election = locker.lock("outbox").metrics_name("outbox");
    tokio::spawn(election.lead_forever(async |_| pending::<anyhow::Result<()>>().await));
    let failing = locker.lock("mail").metrics_name("mail");
    tokio::spawn(failing.lead_forever(async |_| Err("it fails")));

    let down = FaultStore::new(MemoryStore::new());
    down.faults().always(Verb::Acquire, Fault::Refuse);
    tokio::spawn(Locker::simulated(down, &SimMachine::new(2)).lock("down").wait(60 * MINUTE).acquire());

    let mut scrapes = Vec::new();
    for round in 0..2 {
        play_faults(&locker, &store.faults(), round).await;
        scrapes.push(exporter.render());
    }

    let checks = checks(&dashboard());
    assert!(checks.len() > 20, "{checks:?}");
    run_promtool(&input_series(&scrapes), &checks);
}

#[test]
fn a_panel_says_none_only_if_it_has_data_and_no_event() {
    let dashboard = dashboard();
    let panels = dashboard["panels"].as_array().unwrap();
    assert!(panels.iter().all(|panel| panel["fieldConfig"]["defaults"]["noValue"].is_null()));

    for (title, metric) in [
        ("Lost locks", "lockattr_lost_total"),
        ("Takeovers", "lockattr_taken_over_total"),
        ("Jobs: failed runs", "lockattr_job_runs_total"),
    ] {
        let targets = &panels.iter().find(|panel| panel["title"] == title).unwrap()["targets"];
        assert!(says_none(&targets[1]));

        // The values of an old instance and of its replacement, whose first scrape may already have an event.
        for (old, new, has_event, is_none) in [
            ("_ _", "_ _", false, false),
            ("0 0", "_ _", false, true),
            ("0 0", "_ 0", false, true),
            ("0 1", "_ _", true, false),
            ("0 0", "_ 1", true, false),
            ("0 stale", "_ 1", true, false),
            // A stall has kept the first from being scraped.
            ("0 stale _x6 1", "0x8", true, false),
            ("1 stale _x6 1", "0x8", false, true),
        ] {
            let series = [("a", old), ("b", new)].map(|(instance, values)| {
                json!({ "series": format!(r#"{metric}{{job="shop",instance="{instance}"}}"#), "values": values })
            });
            let mut checks =
                [expect(&query_of(&targets[0]), has_event), expect(&query_of(&targets[1]), is_none)];
            if old.contains("_x6") {
                for check in &mut checks {
                    check["eval_time"] = "490s".into();
                }
            }
            run_promtool(&series, &checks);
        }
    }
}
