//! Both versions take turns on one on-demand waitlist.

use std::path::Path;
use std::time::Duration;

use crate::PROCESSES;
use crate::race::race;
use crate::servers::Failure;
use crate::servers::cluster::Cluster;

/// The workers' long first hold starts the list within this time. A race alone may not: it can serve every call before
/// one has waited long enough.
const OPENING_RACE: Duration = Duration::from_secs(2);
const LENGTH: Duration = Duration::from_secs(5);

pub(crate) fn check(store: &str, url: &str, old: &Path, new: &Path) -> Result<(), Failure> {
    let cluster = (store == "redis").then(|| Cluster::start(1, false)).transpose()?;
    let url = match (&cluster, store) {
        (Some(cluster), _) => cluster.url(),
        (None, "etcd") => url.to_owned(),
        (None, "zookeeper") => format!("{url}?fair=true"),
        _ => return Ok(()),
    };

    let holds = race(&[old, new].repeat(PROCESSES / 2), &url, "backlog", "backlog", LENGTH)?;
    if let Some(pair) = holds.windows(2).find(|pair| pair[0].left > pair[1].entered) {
        return Err(format!("{store}: two had the key at once: {pair:?}").into());
    }

    let ordered_from = holds[0].entered + u64::try_from(OPENING_RACE.as_nanos())?;
    if holds.iter().all(|hold| hold.asked <= ordered_from) {
        return Err(format!("{store}: no call began after the opening race").into());
    }

    let turns = holds.iter().map(|hold| {
        let waited = hold.asked.max(ordered_from)..hold.entered;
        holds.iter().filter(|other| waited.contains(&other.entered)).count()
    });
    let longest = turns.max().unwrap_or_default();
    let report = format!("a call waited for at most {longest} of {} holds", holds.len());
    if longest > 3 * PROCESSES {
        return Err(format!("{store}: the versions did not take turns: {report}").into());
    }

    println!("{store:<9} mixed  on-demand waitlist: {report}");
    Ok(())
}
