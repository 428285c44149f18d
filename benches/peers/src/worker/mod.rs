//! A worker process that uses the lock of a Rust library, as [`job`](crate::job) describes it.

#[cfg(feature = "libraries")]
mod async_redis_lock;
#[cfg(feature = "libraries")]
mod by_hand;
#[cfg(feature = "libraries")]
mod distkit;
#[cfg(feature = "libraries")]
mod distributed_lock;
mod document;
mod hold;
mod key_value;
mod lockattr;
mod native;
mod recipes;
#[cfg(feature = "redisson")]
mod redisson;
#[cfg(feature = "libraries")]
mod rslock;
mod sorted_set;

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::time::{sleep, timeout};

use crate::Failure;
use crate::job::{Job, Section, now};

/// A library, used as its own documentation shows.
trait Contender: Clone + Send + Sync + 'static {
    type Held: Send;

    async fn connect(url: &str, expiry: Duration) -> Result<Self, Failure>;

    /// Waits until it has the lock.
    fn lock(&self, key: &str) -> impl Future<Output = Result<Self::Held, Failure>> + Send;

    /// Returns `None` if the key stayed busy. By default the limit is ignored.
    fn lock_within(
        &self,
        key: &str,
        _limit: Duration,
    ) -> impl Future<Output = Result<Option<Self::Held>, Failure>> + Send {
        async move { self.lock(key).await.map(Some) }
    }

    /// Like `lock_within`, for a reader or a permit.
    fn share(
        &self,
        _job: &Job,
        _key: &str,
        _task: u64,
        _limit: Duration,
    ) -> impl Future<Output = Result<Option<Self::Held>, Failure>> + Send {
        async { Err("it has no shared locks".into()) }
    }

    /// Like `lock_within`, for `key` and a second key that is derived from it.
    fn lock_pair(
        &self,
        _key: &str,
        _limit: Duration,
    ) -> impl Future<Output = Result<Option<Self::Held>, Failure>> + Send {
        async { Err("it cannot lock two keys".into()) }
    }

    /// Whether the library knows, without a request, that the lock was lost.
    fn is_lost(_held: &Self::Held) -> bool {
        false
    }

    /// Returns an error if the library reports that the lock was lost.
    fn unlock(&self, held: Self::Held) -> impl Future<Output = Result<(), Failure>> + Send;
}

/// Runs a worker's job with the lock of `library`, and exits the process.
///
/// # Errors
///
/// When the library is unknown, cannot connect, or fails to lock.
pub fn work(library: &str, version: &str, url: &str, expiry: Duration) -> Result<(), Failure> {
    // The same runtime as `#[tokio::main]`, which every library's documentation uses.
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    runtime.block_on(async {
        match library {
            #[cfg(feature = "libraries")]
            "redis-rs" => serve::<by_hand::ByHand>(version, url, expiry).await,
            #[cfg(feature = "libraries")]
            "redis-rs on a thread" => serve::<by_hand::LikeLockattr>(version, url, expiry).await,
            "native" if url.starts_with("etcd:") => serve::<recipes::EtcdLock>(version, url, expiry).await,
            "native" if url.starts_with("zookeeper:") => {
                serve::<recipes::ZooKeeperLock>(version, url, expiry).await
            }
            "native" if url.starts_with("redis:") => {
                serve::<sorted_set::SortedSet>(version, url, expiry).await
            }
            "native" if url.starts_with("mongodb:") => {
                serve::<document::DocumentLock>(version, url, expiry).await
            }
            "native" if url.starts_with("nats:") => {
                serve::<key_value::KeyValueLock>(version, url, expiry).await
            }
            "native" => serve::<native::Native>(version, url, expiry).await,
            "lockattr" => serve::<lockattr::Lockattr>(version, url, expiry).await,
            #[cfg(feature = "libraries")]
            "async-redis-lock" => serve::<async_redis_lock::AsyncRedisLock>(version, url, expiry).await,
            #[cfg(feature = "libraries")]
            "distkit" => serve::<distkit::Distkit>(version, url, expiry).await,
            #[cfg(feature = "libraries")]
            "distributed-lock-redis" => {
                serve::<distributed_lock::DistributedLock>(version, url, expiry).await
            }
            #[cfg(feature = "redisson")]
            "redisson" => serve::<redisson::Redisson>(version, url, expiry).await,
            #[cfg(feature = "libraries")]
            "rslock" => serve::<rslock::Rslock>(version, url, expiry).await,
            _ => Err(format!("it was built without the Cargo feature for {library}").into()),
        }
    })?;
    // Do not wait for tasks that the library has left running.
    std::process::exit(0)
}

async fn serve<C: Contender>(version: &str, url: &str, expiry: Duration) -> Result<(), Failure> {
    const TRIED: usize = 100;
    const WARM_UP: Duration = Duration::from_millis(100);
    let contender = C::connect(url, expiry).await?;
    let trying = contender.clone();
    let tried = async move {
        let start = Instant::now();
        for _ in (0..TRIED).take_while(|_| start.elapsed() < WARM_UP) {
            let held = trying.lock(&format!("tried-{}", std::process::id())).await?;
            trying.unlock(held).await?;
        }
        Ok::<_, Failure>(())
    };
    // On the threads that do the job later.
    tokio::spawn(tried).await??;
    println!("ready {version}");
    let mut line = String::new();
    std::io::stdin().read_line(&mut line)?;
    let job: Arc<Job> = Arc::new(serde_json::from_str(&line)?);
    if job.locks > 0 {
        return hold::run(contender, job).await;
    }
    let tasks: Vec<_> = (0..job.tasks)
        .map(|number| tokio::spawn(take_part(contender.clone(), Arc::clone(&job), number)))
        .collect();
    let mut sections = Vec::new();
    for task in tasks {
        sections.push(task.await??);
    }
    Ok(Section::write(sections.into_iter().flatten(), &job.history)?)
}

async fn take_part<C: Contender>(contender: C, job: Arc<Job>, number: u64) -> Result<Vec<Section>, Failure> {
    let mut key = if job.own_keys { format!("{}-{number}", job.key) } else { job.key.clone() };
    let unasked = Section { task: number, ..Section::default() };
    let (mut section, mut done) = (unasked, Vec::new());
    let sections = async {
        sleep(Duration::from_nanos((job.from + number * job.stagger * 1000).saturating_sub(now()))).await;
        section.asked = now();
        while job.times == 0 || (done.len() as u64) < job.times {
            if job.new_keys {
                key = format!("{}-{number}-{}", job.key, done.len());
            }
            let outcome = match job.wait {
                Some(limit) if job.holders > 1 => contender.share(&job, &key, number, limit).await,
                Some(limit) if job.two_keys => contender.lock_pair(&key, limit).await,
                Some(limit) => contender.lock_within(&key, limit).await,
                None => Ok(Some(contender.lock(&key).await?)),
            };
            let failed = outcome.is_err();
            let Ok(Some(held)) = outcome else {
                done.push(Section { released: now(), told: failed.into(), ..section });
                section.asked = now();
                continue;
            };
            section.entered = now();
            let work = if job.random_sections { fastrand::u64(0..=2 * job.section) } else { job.section };
            if work > 0 {
                sleep(Duration::from_micros(work)).await;
            }
            section.left = now();
            section.told = contender.unlock(held).await.is_err().into();
            section.released = now();
            done.push(section);
            let [least, most] = job.away;
            // If there is no pause, one clock reading gives both instants.
            let mut asked = section.released;
            if most > 0 {
                section = unasked;
                sleep(Duration::from_micros(fastrand::u64(least..=most))).await;
                asked = now();
            }
            section = Section { asked, ..unasked };
        }
        section = unasked;
        Ok(())
    };
    let ended = timeout(Duration::from_nanos(job.until.saturating_sub(now())), sections).await;
    if section.asked > 0 {
        // The task was still waiting, or had the lock.
        done.push(section);
    }
    ended.unwrap_or(Ok(())).map(|()| done)
}
