//! A Redis server that loses grants.

use std::fs::{self, File};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use lockattr::store::RedisStore;
use lockattr::store::custom::Store;
use lockattr::{Locker, LossCause};
use tokio::task::JoinSet;

use super::relay::Relay;
use super::{Holders, PATIENCE, TTL, assert_grace, assert_no_grace, connect, wait_until, with_parameter};
use crate::servers::Server;
use crate::servers::redis::{Redis, with_grace};
use crate::stores::redis::access::MIN_PERMISSIONS;

fn start() -> Server {
    Server::start(Redis::settled()).unwrap()
}

fn send(server: &Server, command: &[&str]) -> String {
    Redis::send(server.endpoint.address(), command).unwrap()
}

/// Kills the server, and starts it again with whatever it had saved.
fn crash(server: &mut Server, program: Redis) {
    server.kill().unwrap();
    server.restart_as(program).unwrap();
}

#[tokio::test]
async fn holders_stop_before_a_crashed_server_grants_their_keys() {
    let mut server = start();
    let holders = Holders::of_each_kind(&connect(&server.url()).await).await;
    crash(&mut server, Redis::default());
    holders.assert_stopped_before(&connect(&server.url()).await).await;
    let error = holders.0[0].1.check().unwrap_err();
    assert!(matches!(error, lockattr::LockError::Lost { cause: LossCause::NotOurs, .. }), "{error}");
}

#[tokio::test]
async fn without_the_grace_period_a_crash_gives_two_holders() {
    let mut server = Server::start(Redis::default()).unwrap();
    let holders = Holders::of_each_kind(&Locker::connect(&server.url()).await.unwrap()).await;
    crash(&mut server, Redis::default());
    assert_eq!(holders.count_overlaps(&Locker::connect(&server.url()).await.unwrap()).await, holders.0.len());
}

#[tokio::test]
async fn a_snapshot_with_the_marker_and_without_the_grants_is_noticed() {
    let mut server = start();
    let (locker, rival) = (connect(&server.url()).await, connect(&server.url()).await);
    rival.lock("one").run(async |_| ()).await.unwrap();
    send(&server, &["SAVE"]);
    let holders = Holders::of_each_kind(&locker).await;
    crash(&mut server, Redis::default());
    holders.assert_stopped_before(&rival).await;
}

/// Cutting the file stands for a power failure with `appendfsync everysec`.
#[tokio::test]
async fn a_lost_tail_of_the_append_only_file_is_noticed() {
    let mut server = Server::start(Redis::durable()).unwrap();
    let locker = connect(&server.url()).await;
    locker.lock("first").run(async |_| ()).await.unwrap();
    let files = fs::read_dir(server.endpoint.directory.join("appendonlydir")).unwrap();
    let path = files
        .map(|file| file.unwrap().path())
        .find(|path| path.to_str().unwrap().contains(".incr."))
        .unwrap();
    let length = path.metadata().unwrap().len();

    let holders = Holders::exclusive(&locker).await;
    server.kill().unwrap();
    File::options().write(true).open(path).unwrap().set_len(length).unwrap();
    server.restart().unwrap();
    holders.assert_stopped_before(&connect(&server.url()).await).await;
}

#[tokio::test]
async fn holders_keep_the_locks_that_survive_a_restart() {
    let mut server = Server::start(Redis::durable()).unwrap();
    let holders = Holders::of_each_kind(&connect(&server.url()).await).await;
    crash(&mut server, Redis::durable());
    holders.assert_kept_against(&connect(&server.url()).await).await;
}

#[tokio::test]
async fn holders_keep_surviving_locks_while_the_required_replica_is_away() {
    let mut primary = Server::start(Redis::durable()).unwrap();
    let replica = Server::start(Redis::replica_of(primary.endpoint.port)).unwrap();
    let holders = Holders::of_each_kind(&connect(&with_parameter(&primary.url(), "replicas=1")).await).await;
    drop(replica);
    crash(&mut primary, Redis::durable());
    holders.assert_kept_against(&connect(&primary.url()).await).await;
}

#[tokio::test]
async fn a_flush_stops_the_holders_and_starts_no_grace_period() {
    let server = start();
    let holders = Holders::exclusive(&connect(&server.url()).await).await;
    send(&server, &["FLUSHALL"]);
    assert_no_grace(&server.url()).await;
    wait_until(async || holders.0.iter().all(|(_, guard)| !guard.is_held())).await;
}

/// Handoffs send no request, and the bodies here are so short that the lease is mostly between two of them.
#[tokio::test]
async fn a_chain_of_handoffs_ends_before_a_rival_starts() {
    let mut server = start();
    let (locker, bodies) = (connect(&server.url()).await, Arc::new(AtomicU64::new(0)));
    let mut tasks = JoinSet::<()>::new();
    for _ in 0..50 {
        let (locker, bodies) = (locker.clone(), Arc::clone(&bodies));
        tasks.spawn(async move {
            loop {
                let body = async |_| {
                    bodies.fetch_add(1, Ordering::SeqCst);
                    tokio::task::yield_now().await;
                };
                locker.lock("k").expires(TTL).wait(PATIENCE).run(body).await.ok();
            }
        });
    }
    wait_until(async || bodies.load(Ordering::SeqCst) > 1000).await;
    crash(&mut server, Redis::default());

    let _guard = connect(&server.url()).await.lock("k").wait(PATIENCE).acquire().await.unwrap();
    let before = bodies.load(Ordering::SeqCst);
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert_eq!(bodies.load(Ordering::SeqCst), before);
}

#[tokio::test]
async fn the_marker_needs_no_permission_outside_of_the_prefix() {
    let user =
        || Redis::with(&["--user", "app", "on", "nopass", "~app:*", "&lockattr:*"]).args(&MIN_PERMISSIONS);
    let mut server = Server::start(user()).unwrap();
    let url = server.url().replace("//", "//app:any@");
    let open = async || connect(&url).await.prefix("app:").unwrap();
    let holders = Holders::exclusive(&open().await).await;
    crash(&mut server, user());
    holders.assert_stopped_before(&open().await).await;
}

fn without_info() -> Redis {
    Redis::with(&["--user", "app", "on", "nopass", "~*", "&*", "+@all", "-@dangerous"])
}

#[tokio::test]
async fn without_info_holders_stop_before_an_empty_server_grants_their_keys() {
    let mut server = Server::start(without_info()).unwrap();
    let url = server.url().replace("//", "//app:any@");
    let holders = Holders::of_each_kind(&connect(&url).await).await;
    crash(&mut server, without_info());
    holders.assert_stopped_before(&connect(&url).await).await;
}

#[tokio::test]
async fn without_info_holders_notice_a_loss_that_kept_the_marker() {
    let mut server = Server::start(without_info()).unwrap();
    let locker = connect(&server.url().replace("//", "//app:any@")).await;
    locker.lock("first").run(async |_| ()).await.unwrap();
    send(&server, &["SAVE"]);
    let holders = Holders::exclusive(&locker).await;
    crash(&mut server, without_info());
    wait_until(async || holders.0.iter().all(|(_, guard)| !guard.is_held())).await;

    let audit = format!("{:?}", locker.audit().await.unwrap());
    assert!(audit.contains("`run_id`") && audit.contains("failover"), "{audit}");
}

struct Wrapper(RedisStore);

/// The methods that the manual has always listed.
impl Store for Wrapper {
    lockattr::forward_store!(0: info supports acquire waitlist watch renew release
        inspect list collect estimate_usage audit close_idle_connections waiters administer);
}

#[tokio::test]
async fn a_wrapped_store_and_a_lazy_locker_are_protected() {
    let mut server = start();
    let url = server.url();
    let holders = Holders::exclusive(&Locker::new(Wrapper(RedisStore::connect(&url).await.unwrap()))).await;
    crash(&mut server, Redis::default());
    holders.assert_stopped_before(&Locker::connect_lazy(&url).unwrap()).await;
}

#[tokio::test]
async fn a_quorum_is_protected_if_all_of_its_servers_crash() {
    let mut servers = [(); 3].map(|()| start());
    let url = format!("quorum:{}", servers.each_ref().map(Server::url).join(" "));
    let holders = Holders::exclusive(&connect(&url).await).await;
    for server in &mut servers {
        crash(server, Redis::default());
    }
    holders.assert_stopped_before(&connect(&url).await).await;
}

/// A server that responds to checks, and rejects every renewal.
fn only_marker() -> Redis {
    Redis::with(&["--user", "default", "on", "nopass", "~*server", "&*", "+@all"])
}

#[tokio::test]
async fn holders_stop_if_a_restarted_server_rejects_their_renewals() {
    let mut server = start();
    let holders = Holders::of_each_kind(&connect(&server.url()).await).await;
    crash(&mut server, only_marker());
    holders.assert_lost_as_unconfirmed().await;
}

#[tokio::test]
async fn holders_stop_if_a_restarted_majority_rejects_their_renewals() {
    let mut servers = [(); 3].map(|()| start());
    let url = format!("quorum:{}", servers.each_ref().map(Server::url).join(" "));
    let holders = Holders::exclusive(&connect(&url).await).await;
    // Stop both first, or the second could confirm the leases after the first has restarted.
    for server in &mut servers[..2] {
        server.kill().unwrap();
    }
    for server in &mut servers[..2] {
        server.restart_as(only_marker()).unwrap();
    }
    holders.assert_lost_as_unconfirmed().await;
}

#[tokio::test]
async fn a_minority_of_a_quorum_in_its_grace_period_delays_nobody() {
    let servers = [start(), start(), Server::start(Redis::default()).unwrap()];
    let urls = servers.each_ref().map(|server| with_parameter(&server.url(), "lockattr_grace=3000"));
    connect(&format!("quorum:{}", urls.join(" "))).await.lock("k").run(async |_| ()).await.unwrap();
    assert_grace(&servers[2].url()).await;
}

/// Each has a `wait` that ends within the grace period, or none.
#[tokio::test]
async fn all_calls_that_pile_up_in_a_grace_period_get_their_turn() {
    let server = Server::start(Redis::default()).unwrap();
    let locker = connect(&with_parameter(&server.url(), "lockattr_grace=8")).await;
    let mut calls = JoinSet::new();
    for number in 0..40 {
        calls.spawn(locker.lock("hot").wait(Duration::from_secs(5)).run(async |_| ()));
        calls.spawn(locker.lock(format!("own:{number}")).run(async |_| ()));
    }
    for result in calls.join_all().await {
        result.unwrap();
    }
}

/// Its own limit on late attempts is ten seconds.
#[tokio::test]
async fn a_scheduled_job_without_a_wait_outlasts_a_long_grace_period() {
    let server = Server::start(Redis::default()).unwrap();
    let locker = connect(&with_parameter(&server.url(), "lockattr_grace=13")).await;
    // Half a day from its boundaries.
    let hour = (jiff::Timestamp::now().as_second() / 3600 + 12) % 24;
    let schedule = lockattr::Schedule::with_time_zone(&format!("0 {hour} * * *"), "UTC").unwrap();
    locker.lock("job").once_per_schedule(schedule).catch_up(true).run(async |_| ()).await.unwrap();
}

/// Such a server looks like a promoted one, which `replicas` would exempt.
#[tokio::test]
async fn a_primary_that_restarts_from_a_snapshot_has_a_grace_period_despite_replicas() {
    let mut primary = start();
    let _replica = Server::start(Redis::replica_of(primary.endpoint.port)).unwrap();
    let url = with_parameter(&primary.url(), "replicas=1");
    assert_no_grace(&url).await;
    send(&primary, &["SAVE"]);
    crash(&mut primary, Redis::default());
    assert_grace(&url).await;
}

#[tokio::test]
async fn a_thousand_locks_are_rechecked_in_time() {
    let mut server = start();
    let (locker, mut guards) = (connect(&server.url()).await, Vec::new());
    for number in 0..1000 {
        guards.push(locker.lock(format!("k{number}")).expires(TTL).acquire().await.unwrap());
    }
    crash(&mut server, Redis::default());
    let _rival = connect(&server.url()).await.lock("k0").wait(PATIENCE).acquire().await.unwrap();
    assert!(guards.iter().all(|guard| !guard.is_held()));
}

mod release_check {
    use std::net::Ipv4Addr;

    use tokio::net::TcpListener;

    use super::*;
    use crate::servers::cluster::Cluster;
    use crate::servers::sentinel::SentinelGroup;

    #[tokio::test]
    async fn a_server_is_replaced_without_closing_its_connections() {
        let (old, new) = (start(), Server::start(Redis::default()).unwrap());
        let relay = Relay::start(old.endpoint.address()).await;
        let url = old.url_at(relay.address);
        let holders = Holders::of_each_kind(&connect(&url).await).await;
        // Behind a proxy, the time that the new server has been up says nothing.
        tokio::time::sleep(Duration::from_secs(6)).await;
        relay.switch_to(new.endpoint.address());
        holders.assert_stopped_before(&connect(&url).await).await;
    }

    #[tokio::test]
    async fn ten_thousand_locks_survive_a_durable_restart() {
        let durable = || Redis::with(&["--appendonly", "yes"]);
        let mut server = Server::start(durable()).unwrap();
        let (locker, mut guards) = (connect(&server.url()).await, Vec::new());
        for number in 0..10_000 {
            guards.push(locker.lock(format!("k{number}")).expires(TTL).acquire().await.unwrap());
        }
        crash(&mut server, durable());
        connect(&server.url()).await.lock("other").wait(PATIENCE).run(async |_| ()).await.unwrap();
        assert_eq!(guards.iter().filter(|guard| guard.is_held()).count(), guards.len());
    }

    /// The outage ends just after the holder's first probe has begun, which then stays silent until its timeout.
    #[tokio::test]
    async fn a_server_returns_after_a_short_silence() {
        let (old, new) = (start(), Server::start(Redis::default()).unwrap());
        let silent = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let relay = Relay::start(old.endpoint.address()).await;
        let url = old.url_at(relay.address);
        let holders = Holders::of_each_kind(&connect(&url).await).await;
        relay.switch_to(silent.local_addr().unwrap());
        let _probe = silent.accept().await.unwrap();
        relay.switch_to(new.endpoint.address());
        holders.assert_stopped_before(&connect(&url).await).await;
    }

    #[tokio::test]
    async fn a_server_returns_after_ten_seconds() {
        let mut server = start();
        let holders = Holders::exclusive(&connect(&server.url()).await).await;
        server.kill().unwrap();
        tokio::time::sleep(Duration::from_secs(10)).await;
        server.restart_as(Redis::default()).unwrap();
        holders.assert_stopped_before(&connect(&server.url()).await).await;
    }

    async fn warm(url: &str) -> Locker {
        let locker = connect(url).await;
        // These reach every primary of a cluster.
        for number in 0..20 {
            locker.lock(format!("warm:{number}")).run(async |_| ()).await.unwrap();
        }
        locker
    }

    async fn sentinel_failover(fail: impl FnOnce(&mut Server)) {
        let mut group = SentinelGroup::start(1).unwrap();
        let locker = warm(&group.url()).await;
        Redis::stop_replication(group.servers[0].endpoint.address()).unwrap();
        let holders = Holders::of_each_kind(&locker).await;
        fail(&mut group.servers[0]);
        group.wait_for_promotion(0).unwrap();
        holders.assert_stopped_before(&Locker::connect_lazy(&with_grace(&group.url())).unwrap()).await;
    }

    #[tokio::test]
    async fn sentinels_replace_a_crashed_primary() {
        sentinel_failover(|primary| primary.kill().unwrap()).await;
    }

    #[tokio::test]
    async fn sentinels_replace_a_stalled_primary() {
        sentinel_failover(|primary| primary.pause().unwrap()).await;
    }

    /// The former primary stays writable for several seconds, and keeps its connections.
    #[tokio::test]
    async fn an_idle_process_follows_a_planned_failover() {
        let group = SentinelGroup::start(1).unwrap();
        let idle = warm(&group.url()).await;
        wait_until(async || send(&group.sentinels[0], &["SENTINEL", "FAILOVER", "locks"]).contains("OK"))
            .await;
        group.wait_for_promotion(0).unwrap();
        let holders = Holders::exclusive(&connect(&group.url()).await).await;
        holders.assert_kept_against(&idle).await;
    }

    #[tokio::test]
    async fn a_rare_call_is_not_granted_by_a_former_primary() {
        let group = SentinelGroup::start(1).unwrap();
        let rare = warm(&group.url()).await;
        crate::stores::grace::make_rare_calls(&rare).await;

        wait_until(async || send(&group.sentinels[0], &["SENTINEL", "FAILOVER", "locks"]).contains("OK"))
            .await;
        group.wait_for_promotion(0).unwrap();
        let _holder = Locker::connect(&group.url()).await.unwrap().lock("late").await.unwrap();
        tokio::time::sleep(Duration::from_millis(1100)).await;
        assert!(rare.lock("late").await.unwrap_err().is_busy());
    }

    #[tokio::test]
    async fn a_primary_outlives_its_replica_and_most_sentinels() {
        let mut group = SentinelGroup::start(1).unwrap();
        let locker = warm(&group.url()).await;
        let holders = Holders::exclusive(&locker).await;
        for server in group.servers[1..].iter_mut().chain(&mut group.sentinels[1..]) {
            server.kill().unwrap();
        }
        tokio::time::sleep(Duration::from_secs(12)).await;
        locker.lock("later").run(async |_| ()).await.unwrap();
        holders.assert_kept_against(&connect(&group.url()).await).await;
    }

    #[tokio::test]
    async fn a_cluster_replaces_a_crashed_primary() {
        let mut cluster = Cluster::start(3, true).unwrap();
        let locker = warm(&cluster.url()).await;
        Redis::stop_replication(cluster.nodes[0].endpoint.address()).unwrap();
        let keys = ["a", "b", "c", "d", "e", "f", "g", "h"];
        let mut lost = Holders::acquire(keys.map(|key| (key, locker.lock(key)))).await;
        let is_on_first =
            |key| send(&cluster.nodes[0], &["EXISTS", &format!("lockattr:{key}")]).starts_with(":1");
        let kept = Holders(lost.0.extract_if(.., |(key, _)| !is_on_first(*key)).collect());
        assert!(!lost.0.is_empty() && !kept.0.is_empty());

        cluster.nodes[0].kill().unwrap();
        cluster.wait_for_promotion(0).unwrap();
        let rival = connect(&cluster.url()).await;
        lost.assert_stopped_before(&rival).await;
        kept.assert_kept_against(&rival).await;
    }
}

#[tokio::test]
async fn a_starting_job_catches_up_after_a_restart_only_if_it_may_repeat_a_run() {
    let mut server = start();
    let url = with_grace(&server.url());
    let locker = Locker::connect(&url).await.unwrap();
    let keys = ["before", "after", "repeatable"];
    for key in keys {
        locker.lock(key).once_per(Duration::from_millis(1)).run(async |_| ()).await.unwrap();
    }

    // A daily time that has just passed, but came after those grants and the marker.
    tokio::time::sleep(Duration::from_secs(2)).await;
    let day = Duration::from_hours(24);
    let offset = Duration::from_secs(std::time::UNIX_EPOCH.elapsed().unwrap().as_secs() % day.as_secs());
    let schedule = lockattr::Schedule::every_with_offset(day, offset).unwrap();
    for key in keys {
        locker.reopen(key).await.unwrap();
    }
    send(&server, &["SAVE"]);

    let catches_up = async |key: &str| {
        let job = Locker::connect(&url).await.unwrap().lock(key).rerun_failed(key == "repeatable");
        let has_run = tokio::sync::Notify::new();
        let job = job.on_schedule(schedule.clone(), async |_| {
            has_run.notify_one();
            anyhow::Ok(())
        });
        let patience = if key == "after" { Duration::from_secs(8) } else { PATIENCE };
        tokio::select! {
            result = job => panic!("{result:?}"),
            result = tokio::time::timeout(patience, has_run.notified()) => result.is_ok(),
        }
    };
    assert!(catches_up("before").await);
    crash(&mut server, Redis::default());
    assert_eq!(tokio::join!(catches_up("after"), catches_up("repeatable")), (false, true));
}
