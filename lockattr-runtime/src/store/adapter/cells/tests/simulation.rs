//! Leases expire even if every process is short-lived, and never earlier than their holders expect.

use super::mock_cells::Timing;
use super::*;
use crate::lease::random_uuid;
use crate::store::adapter::cells::format;
use crate::store::{Cells as _, Change, ListRequest, StoreExt as _};

const DAY: u64 = 24 * 60 * 60;

fn servers() -> [(SimulatedTime, MockCells); 2] {
    [Timing::Markers, Timing::CoarseAges].map(|timing| {
        let time = SimulatedTime::default();
        (time.clone(), MockCells::with_timing(timing, &time))
    })
}

fn permit(permits: u32) -> Lease {
    Lease { mode: Mode::Permits(NonZeroU32::new(permits).expect("not zero")), ..lease() }
}

async fn is_granted(store: &CellStore<MockCells>, lease: &Lease) -> bool {
    matches!(store.acquire_one(lease).await.expect("the store answers"), Acquired::Granted { .. })
}

#[tokio::test]
async fn a_new_process_does_not_restart_the_lock_delay() {
    for (time, cells) in servers() {
        let next = Lease { lock_delay: SECOND * 15, ..lease() };
        expect_grant(&time.process(&cells, 5, 0), &lease()).await;
        time.advance(24);
        expect_held(&time.process(&cells, 5, 0), &next).await;
        time.advance(3);
        expect_grant(&time.process(&cells, 5, 0), &next).await;
    }
}

#[tokio::test]
async fn a_late_success_is_kept_until_its_time_after_the_grant() {
    for (time, cells) in servers() {
        let (holder, success) = (time.process(&cells, 5, 0), Lease { is_success: true, ..lease() });
        expect_grant(&holder, &success).await;
        time.advance(30);
        assert_eq!(holder.release_one(&success, Some(SECOND * 60)).await.unwrap(), Released::Released);
        time.advance(29);
        expect_held(&time.process(&cells, 5, 0), &lease()).await;
        time.advance(3);
        expect_grant(&time.process(&cells, 5, 0), &lease()).await;
    }
}

#[tokio::test]
async fn a_fast_wall_clock_shortens_neither_a_lease_nor_an_observed_lock_delay() {
    for (time, cells) in servers() {
        let (waiter, next) = (time.process(&cells, 5, DAY), Lease { lock_delay: SECOND * 15, ..lease() });
        expect_grant(&time.process(&cells, 5, 0), &lease()).await;
        assert_eq!(expect_held(&waiter, &lease()).await, TTL);
        time.advance(10);
        assert_eq!(expect_held(&waiter, &next).await, SECOND * 15);
    }
}

#[tokio::test]
async fn a_crashed_holders_permit_expires_while_another_holder_renews() {
    for (delay, expected) in [(0, 10..=13), (15, 25..=37)] {
        for (time, cells) in servers() {
            let (fresh, live) = (|| time.process(&cells, 5, 0), permit(2));
            expect_grant(&fresh(), &permit(2)).await;
            expect_grant(&fresh(), &live).await;
            let mut waited = 0;
            while waited < 100
                && !is_granted(&fresh(), &Lease { lock_delay: SECOND * delay, ..permit(2) }).await
            {
                time.advance(1);
                waited += 1;
                assert_eq!(fresh().renew(&live).await.unwrap(), Renewed::Renewed { remaining: TTL });
            }
            assert!(expected.contains(&waited), "{waited} s with a delay of {delay} s");
            assert_eq!(
                fresh().list(ListRequest::new("", None, 10)).await.unwrap().len(),
                1,
                "the timer is listed"
            );
            time.advance(DAY);
            assert_eq!(fresh().collect(SECOND, 10).await.unwrap(), 2, "the record and its timer");
        }
    }
}

#[tokio::test]
async fn a_rate_limit_admits_exactly_the_calls_below_it() {
    for (interval, expected) in [(2, 30), (1, 18)] {
        for (time, cells) in servers() {
            let mut admitted = 0;
            for _ in 0..30 {
                let (store, call) = (time.process(&cells, 5, 0), permit(3));
                if is_granted(&store, &call).await {
                    admitted += 1;
                    store.release_one(&call, Some(SECOND * 5)).await.unwrap();
                }
                time.advance(interval);
            }
            assert_eq!(admitted, expected);
        }
    }
}

/// Such a renewal may change nothing but the stamp.
#[tokio::test]
async fn a_renewal_by_a_version_without_timers_invalidates_the_timer() {
    for (time, cells) in servers() {
        expect_grant(&time.process(&cells, 5, 0), &permit(1)).await;
        for _ in 0..10 {
            expect_held(&time.process(&cells, 5, 0), &permit(1)).await;
            time.advance(4);
            let cell = cells.read("k").await.unwrap();
            let bytes = format::encode(&format::StoredRecord {
                stamp: random_uuid(),
                ..format::decode(&cell.bytes).unwrap()
            });
            cells.replace("k", &cell.version, Change::new(&bytes, Some(TTL), false)).await.unwrap();
        }
    }
}

/// Random requests, including repeats and shorter renewals, from clients whose wall clocks are days apart.
#[tokio::test]
async fn valid_leases_never_outnumber_permits() {
    for seed in 0..100_u64 {
        for (time, cells) in servers() {
            let mut state = seed;
            let mut random = |below: u64| {
                state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
                (state >> 33) % below
            };
            let resident = time.process(&cells, 9, 0);
            let mut callers = [(); 4].map(|()| (permit(2), Duration::ZERO));
            for _ in 0..300 {
                time.advance(random(2));
                let now = Duration::from_secs(time.0.load(Ordering::Relaxed));
                let store =
                    if random(3) == 0 { resident.clone() } else { time.process(&cells, 5, random(3) * DAY) };
                let (lease, until) = &mut callers[usize::try_from(random(4)).unwrap()];
                lease.ttl = Duration::from_secs(4 + random(2) * 6);
                if *until <= now {
                    lease.owner = Owner::random();
                }
                match random(8) {
                    0 => {
                        store.release_one(lease, Some(Duration::from_secs(random(9)))).await.unwrap();
                        *until = now;
                    }
                    1..=4 => match store.renew(lease).await.unwrap() {
                        Renewed::Renewed { remaining } => *until = now + remaining * 99 / 100,
                        Renewed::Lost => assert!(*until <= now, "seed {seed}: a live lease is lost"),
                    },
                    _ => {
                        if let Acquired::Granted { remaining, .. } = store.acquire_one(lease).await.unwrap() {
                            *until = now + remaining * 99 / 100;
                        }
                    }
                }
                assert!(callers.iter().filter(|(_, until)| *until > now).count() <= 2, "seed {seed}");
            }
        }
    }
}
