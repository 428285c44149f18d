//! Jobs whose key is paused.

use super::*;
use crate::lease::Paused;

pub(super) const PAUSED: &str = "a scheduled job is paused";

/// The job `k` has succeeded two days ago, and is now paused.
pub(super) async fn paused_fixture() -> Fixture {
    let fixture = Fixture::new();
    assert!(matches!(fixture.locker.pause("k", 2 * HOUR).await, Ok(Paused::Changed)));
    fixture
}

#[tokio::test(start_paused = true)]
async fn a_paused_job_warns_once_with_or_without_a_wait() {
    for (delay, wait) in [(5 * SECOND, Duration::ZERO), (Duration::ZERO, 8 * SECOND)] {
        let fixture = paused_fixture().await;
        let request = fixture.locker.lock("k").wait(wait);
        let job = fixture.spawn(request, daily_at(start() + delay), async |_| Ok(()));

        fixture.until(|it| it.count(PAUSED) == 1).await;
        fixture.shut_down(job).await;
        assert_eq!((fixture.runs(), fixture.count("resume"), fixture.count("")), (0, 1, 1));
    }
}

#[tokio::test(start_paused = true)]
async fn a_job_runs_if_it_is_resumed_within_its_wait() {
    let fixture = paused_fixture().await;
    let request = fixture.locker.lock("k").rerun_failed(true).wait(HOUR);
    let by_hand = request.clone().run_missed(due_now(), async |_| Err(())).await;
    assert!(by_hand.is_err_and(|error| error.is_paused()));

    let job = fixture.spawn(request, due_now(), async |_| Ok(()));
    sleep(SECOND / 2).await;
    assert_eq!(fixture.runs(), 0);

    assert!(matches!(fixture.locker.resume("k").await, Ok(Paused::Changed)));
    fixture.until(|it| it.runs() == 1).await;
    fixture.shut_down(job).await;
    assert_eq!(fixture.count(""), 0);
}
