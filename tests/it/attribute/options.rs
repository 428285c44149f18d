//! Options: durations in every form, the lease, the locker.

use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use lockattr::store::MemoryStore;
use lockattr::{LockError, Locker, distributed_lock};

use crate::support::{is_held, locker, run};

#[test]
fn durations_accept_integer_and_string_literals() {
    #[distributed_lock(key = "options-literal", expires = 60, wait = 0)]
    async fn integer() -> Result<(), LockError> {
        Ok(())
    }

    #[distributed_lock(key = "options-literal", expires = "500ms", wait = "2s")]
    async fn text() -> Result<(), LockError> {
        Ok(())
    }

    #[distributed_lock(key = "options-literal", expires = "24h", wait = "0s")]
    async fn long() -> Result<(), LockError> {
        Ok(())
    }

    #[distributed_lock(key = "options-literal", expires = 1_000_u64, wait = 0x10)]
    async fn suffixed() -> Result<(), LockError> {
        Ok(())
    }

    #[distributed_lock(renew, wait = "forever", key = "options-literal", expires = (30),)]
    async fn any_order() -> Result<(), LockError> {
        Ok(())
    }

    run(async {
        integer()
            .await
            .and(text().await)
            .and(long().await)
            .and(suffixed().await)
            .and(any_order().await)
            .unwrap();
    });
}

#[test]
fn durations_accept_constants_arguments_and_fields() {
    const TTL: u64 = 30;
    const WAIT: Duration = Duration::from_millis(10);

    struct Config {
        ttl: Duration,
        wait: u32,
    }
    struct Service {
        config: Config,
    }

    #[distributed_lock(key = "options-expression", expires = TTL, wait = WAIT)]
    async fn constants() -> Result<(), LockError> {
        Ok(())
    }

    #[distributed_lock(key = "options-expression", expires = seconds, wait = seconds * 2)]
    async fn arguments(seconds: u64) -> Result<(), LockError> {
        Ok(())
    }

    #[distributed_lock(key = "options-expression", expires = *seconds as i32, wait = of)]
    async fn references(seconds: &u64, of: &Duration) -> Result<(), LockError> {
        Ok(())
    }

    impl Service {
        #[distributed_lock(key = "options-expression", expires = self.config.ttl, wait = self.config.wait)]
        async fn fields(self) -> Result<u32, LockError> {
            let service = self;
            Ok(service.config.wait)
        }
    }

    run(async {
        constants().await.and(arguments(3).await).and(references(&3, &WAIT).await).unwrap();
        let service = Service { config: Config { ttl: Duration::from_secs(1), wait: 2 } };
        assert_eq!(service.fields().await.unwrap(), 2);
    });
}

#[test]
fn durations_out_of_bounds_are_rejected() {
    #[distributed_lock(key = "options-bounds", expires = expires, wait = wait)]
    async fn go(expires: Duration, wait: i64) -> Result<(), LockError> {
        Ok(())
    }
    for (expires, wait) in
        [(Duration::ZERO, 0), (Duration::from_secs(25 * 3600), 0), (Duration::from_secs(1), -1)]
    {
        assert!(
            matches!(run(go(expires, wait)), Err(LockError::InvalidOptions { .. })),
            "{expires:?} {wait}"
        );
    }
    run(go(Duration::from_secs(1), 0)).unwrap();
}

#[test]
fn min_hold_keeps_the_key_held_after_the_call() {
    #[distributed_lock(key = "options-hold", min_hold = "300ms")]
    async fn go() -> Result<(), LockError> {
        Ok(())
    }
    #[distributed_lock(key = "options-hold-on", min_hold = "1h")]
    async fn go_on() -> Result<(), LockError> {
        Ok(())
    }
    run(go_on()).unwrap();
    assert!(run(go_on()).unwrap_err().is_busy());
    let started = Instant::now();
    run(go()).unwrap();
    while run(go()).is_err() {
        std::thread::sleep(Duration::from_millis(10));
    }
    assert!(started.elapsed() >= Duration::from_millis(300));
}

#[test]
fn once_per_runs_one_call_per_window() {
    #[distributed_lock(key = "options-window:{id}", once_per = "366d", on_busy = skip)]
    async fn yearly(id: u8) -> Result<Option<u8>, LockError> {
        Ok(Some(id))
    }
    #[distributed_lock(key = "options-window:given", once_per = window)]
    async fn given(window: Duration) -> Result<(), LockError> {
        Ok(())
    }
    assert_eq!(run(yearly(1)).unwrap(), Some(1));
    assert_eq!(run(yearly(1)).unwrap(), None);
    assert_eq!(run(yearly(2)).unwrap(), Some(2));
    run(given(Duration::from_secs(24 * 366 * 3600))).unwrap();
    assert!(run(given(Duration::from_secs(24 * 366 * 3600))).unwrap_err().is_busy());
    assert!(matches!(run(given(Duration::ZERO)), Err(LockError::InvalidOptions { .. })));
}

#[test]
fn the_held_option_binds_a_variable_in_the_body() {
    #[distributed_lock(key = "options-lease:{id}", held = lease)]
    async fn go(id: u8) -> Result<u64, LockError> {
        lease.check()?;
        let token = lease.token();
        let in_task = tokio::spawn(async move { lease.check().map(|()| lease.token()) });
        assert_eq!(in_task.await.unwrap()?, token);
        Ok(token.get() + u64::from(id) - u64::from(id))
    }
    #[distributed_lock(key = "options-lease:{id}", held = lock)]
    async fn other_word(id: u8) -> Result<u64, LockError> {
        Ok(lock.token().get())
    }
    assert!(run(go(1)).unwrap() < run(go(1)).unwrap());
    assert!(run(go(1)).unwrap() < run(other_word(1)).unwrap());
}

#[test]
fn the_locker_option_borrows_fields_arcs_statics_and_call_results() {
    static LAZY: LazyLock<Locker> = LazyLock::new(|| Locker::new(MemoryStore::new()));

    struct Service {
        locks: Locker,
    }
    impl Service {
        #[distributed_lock(key = "options-locker", locker = self.locks)]
        async fn field(&self) -> Result<bool, LockError> {
            Ok(self.locks.inspect("options-locker").await?.is_some())
        }
    }

    #[distributed_lock(key = "options-locker", locker = locks)]
    async fn shared(locks: Arc<Locker>) -> Result<bool, LockError> {
        Ok(locks.inspect("options-locker").await?.is_some())
    }

    #[distributed_lock(key = "options-locker", locker = LAZY)]
    async fn lazy() -> Result<bool, LockError> {
        Ok(LAZY.inspect("options-locker").await?.is_some())
    }

    #[distributed_lock(key = "options-locker", locker = locker())]
    async fn call() -> Result<bool, LockError> {
        Ok(is_held("options-locker"))
    }

    let own = || Locker::new(MemoryStore::new());
    assert!(run(Service { locks: own() }.field()).unwrap());
    assert!(run(shared(Arc::new(own()))).unwrap());
    assert!(run(lazy()).unwrap());
    assert!(run(call()).unwrap());
}

#[test]
fn a_detached_release_frees_the_key_in_the_background() {
    #[distributed_lock(key = "options-detached", release = detached)]
    async fn go() -> Result<(), LockError> {
        Ok(())
    }
    run(async {
        go().await.unwrap();
        assert!(crate::support::becomes_free("options-detached").await);
    });
}

#[test]
fn testing_is_held_reports_exclusive_and_read_locks() {
    #[distributed_lock(key = "options-testing")]
    async fn go() -> Result<bool, LockError> {
        Ok(lockattr::testing::is_held("options-testing"))
    }
    #[distributed_lock(key = "options-testing", mode = read)]
    async fn look() -> Result<bool, LockError> {
        Ok(lockattr::testing::is_held("options-testing"))
    }
    assert!(run(go()).unwrap() && run(look()).unwrap());
    assert!(!lockattr::testing::is_held("options-testing"));
}

#[test]
fn the_locker_may_be_behind_any_deref() {
    /// Like actix-web's `Data`.
    struct Data(Arc<Locker>);
    impl std::ops::Deref for Data {
        type Target = Arc<Locker>;
        fn deref(&self) -> &Self::Target {
            &self.0
        }
    }
    #[distributed_lock(key = "options-deref", locker = data)]
    async fn wrapped(data: Data) -> Result<usize, LockError> {
        Ok(data.held().len())
    }
    #[distributed_lock(key = "options-deref", locker = locks)]
    async fn generic(locks: impl std::ops::Deref<Target = Locker>) -> Result<usize, LockError> {
        Ok(locks.held().len())
    }
    let own = Locker::new(MemoryStore::new());
    assert_eq!(run(generic(&own)).unwrap(), 1);
    assert_eq!(run(wrapped(Data(own.into()))).unwrap(), 1);
}

#[test]
fn a_label_is_a_template_or_an_expression() {
    struct Order {
        id: u8,
    }

    async fn label(locks: &Locker) -> Result<String, LockError> {
        Ok(locks.leader("k").await?.expect("the key is held").label.clone())
    }

    #[distributed_lock(key = "k", label = "{{order}} {order.id:03} of {name}", locker = locks)]
    async fn template(locks: &Locker, order: Order, name: &str) -> Result<String, LockError> {
        label(locks).await
    }

    #[distributed_lock(key = "k", label = id + 1, locker = locks)]
    async fn expression(locks: &Locker, id: u8) -> Result<String, LockError> {
        label(locks).await
    }

    #[distributed_lock(key = "k", label = "import", locker = locks)]
    async fn fixed(locks: &Locker) -> Result<String, LockError> {
        label(locks).await
    }

    run(async {
        let locks = Locker::new(MemoryStore::new());
        let sent = tokio::spawn(async move {
            [template(&locks, Order { id: 7 }, "a:b").await, expression(&locks, 1).await, fixed(&locks).await]
        });
        assert_eq!(sent.await.unwrap().map(Result::unwrap), ["{order} 007 of a:b", "2", "import"]);
    });
}

#[test]
fn a_label_may_use_debug_and_a_permit_count_may_be_nonzero() {
    #[distributed_lock(key = "k", label = "{request:?}{limit}", permits = limit, locker = locks)]
    async fn call(
        locks: &Locker,
        request: Option<u8>,
        limit: std::num::NonZeroUsize,
    ) -> Result<String, LockError> {
        Ok(format!("{:?}", locks.inspect("k").await?.expect("the key is held").state))
    }
    run(async {
        let state = call(&Locker::new(MemoryStore::new()), Some(7), 3.try_into().unwrap()).await.unwrap();
        assert!(state.contains("Some(7)3") && state.contains("Permits(3)"), "{state}");
    });
}
