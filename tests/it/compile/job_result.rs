//! Jobs whose bodies return the wrong type.

pub async fn start(locker: &lockattr::Locker, nightly: lockattr::Schedule) {
    drop(locker.lock("a").on_schedule(nightly.clone(), async |_run| println!("reporting")).await);
    drop(locker.lock("b").on_schedule(nightly, async |_run| Ok::<u64, std::io::Error>(7)).await);
}

fn main() {}
