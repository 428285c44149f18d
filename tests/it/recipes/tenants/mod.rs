//! One job for thousands of tenants.

use std::sync::atomic::{AtomicU32, Ordering::SeqCst};

use lockattr::lease::RunOutcome;

include!("guide.rs");

const FAILING: usize = 7;
static RUNS: [AtomicU32; 2000] = [const { AtomicU32::new(0) }; 2000];

async fn tenant_ids() -> anyhow::Result<Vec<u64>> {
    tokio::task::yield_now().await;
    Ok((0..RUNS.len().try_into()?).collect())
}

async fn bill(tenant: u64) -> anyhow::Result<()> {
    tokio::task::yield_now().await;
    let tenant = usize::try_from(tenant)?;
    anyhow::ensure!(RUNS[tenant].fetch_add(1, SeqCst) > 0 || tenant != FAILING, "declined");
    Ok(())
}

#[tokio::test]
async fn a_standby_repeats_only_the_tenant_that_failed() {
    let store = lockattr::store::MemoryStore::new();
    let nightly = super::daily_in(3);
    for _ in 0..2 {
        tokio::spawn(run_billing(Locker::new(store.clone()), nightly.clone()));
    }
    let locker = Locker::new(store);
    let outcome = async || Some(locker.inspect("billing").await.unwrap()?.last_run?.outcome);
    while outcome().await != Some(RunOutcome::Succeeded) {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    for (tenant, runs) in RUNS.iter().enumerate() {
        assert_eq!(runs.load(SeqCst), 1 + u32::from(tenant == FAILING), "tenant {tenant}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_paused_tenant_does_not_fail_the_run() {
    let locks = lockattr::testing::isolate_paused();
    let nightly = super::daily_in(0);
    // Billing this tenant would panic.
    let tenant = RUNS.len().try_into().unwrap();
    let key = format!("billing:{tenant}");

    // Only a key that has had a run can be paused. That run fails, so the tenant is still due.
    let run = locks.lock(&key).once_per_schedule(nightly.clone()).catch_up(true).rerun_failed(true);
    run.await.unwrap().release().await.unwrap();
    assert_eq!(locks.pause(&key, 600 * MINUTE).await.unwrap(), lockattr::lease::Paused::Changed);

    bill_once(&locks, &nightly, tenant).await.unwrap();
}
