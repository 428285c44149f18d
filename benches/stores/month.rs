//! What a month of use leaves in each store and in the client, at two loads.

#[expect(clippy::disallowed_methods, reason = "only the library's own IDs must survive a fork")]
#[path = "../../tests/on_servers/stores/month/aging.rs"]
mod aging;

use std::process::Command;

use crate::servers::Failure;

/// Each store, with its usual number of calls a day.
const STORES: [(&str, usize); 10] = [
    ("sqlite", 200),
    ("redis", 200),
    ("redis_volatile", 200),
    ("postgres", 200),
    ("mysql", 200),
    ("mongodb", 100),
    ("etcd", 100),
    ("zookeeper", 100),
    ("kubernetes", 20),
    ("s3", 20),
];

/// `arguments` are store names, or one store and its calls a day.
pub(crate) async fn measure(arguments: &[&str]) -> Result<(), Failure> {
    if let [store, calls] = arguments
        && let Ok(calls) = calls.parse()
    {
        return measure_row(store, calls).await;
    }
    println!(
        "| store | calls a day | records | kB | collected a day | collection, ms | sockets | client, MiB |"
    );
    println!("|---|--:|--:|--:|--:|--:|--:|--:|");
    for (store, usual) in
        STORES.into_iter().filter(|(store, _)| arguments.is_empty() || arguments.contains(store))
    {
        for calls in [usual, 10 * usual] {
            // Each row needs its own process, for the sake of the last two columns.
            if !Command::new(std::env::current_exe()?)
                .args(["month", store, &calls.to_string()])
                .status()?
                .success()
            {
                return Err(format!("{store} failed with {calls} calls a day").into());
            }
        }
    }
    Ok(())
}

async fn measure_row(store: &str, calls: usize) -> Result<(), Failure> {
    let samples = Box::pin(aging::run(store, calls)).await?;
    let columns: [fn(&aging::Sample) -> String; 6] = [
        |sample| sample.records.to_string(),
        |sample| (sample.usage.bytes / 1000).to_string(),
        |sample| sample.collected.to_string(),
        |sample| sample.collection_time.as_millis().to_string(),
        |sample| sample.sockets.to_string(),
        |sample| (sample.resident_kib / 1024).to_string(),
    ];
    let values = columns.map(|column| samples.iter().map(column).collect::<Vec<_>>().join(" → "));
    println!("| {store} | {calls} | {} |", values.join(" | "));
    aging::assert_levels_off(&samples, calls);
    Ok(())
}
