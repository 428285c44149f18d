//! `mode` and `permits`: keys that several calls hold at once.

use lockattr::{LockError, distributed_lock};
use tokio::sync::Barrier;

use crate::support::run;

#[test]
fn readers_run_together_and_a_writer_runs_alone() {
    #[distributed_lock(key = "sharing:{id}", mode = read, wait = 5)]
    async fn read(id: u8, inside: &Barrier) -> Result<(), LockError> {
        inside.wait().await;
        assert!(write(id).await?.is_none() && write_too(id).await?.is_none());
        inside.wait().await;
        Ok(())
    }
    #[distributed_lock(key = "sharing:{id}", on_busy = skip)]
    async fn write(id: u8) -> Result<Option<u8>, LockError> {
        Ok(Some(id))
    }
    #[distributed_lock(key = "sharing:{id}", mode = write, on_busy = skip)]
    async fn write_too(id: u8) -> Result<Option<u8>, LockError> {
        Ok(Some(id))
    }
    run(async {
        let inside = Barrier::new(3);
        let (one, two, three) = tokio::join!(read(1, &inside), read(1, &inside), read(1, &inside));
        one.and(two).and(three).unwrap();
        assert_eq!((write(1).await.unwrap(), write_too(1).await.unwrap()), (Some(1), Some(1)));
    });
}

#[test]
fn no_more_calls_run_than_there_are_permits() {
    struct Service<'a> {
        most: usize,
        inside: &'a Barrier,
    }
    impl Service<'_> {
        #[distributed_lock(key = "sharing-service", permits = self.most, on_busy = value(Ok(0)))]
        async fn call(&self) -> Result<u8, LockError> {
            self.inside.wait().await;
            Ok(1)
        }
    }

    #[distributed_lock(key = "sharing-two", permits = 2, on_busy = value(Ok(0)))]
    async fn two(inside: &Barrier) -> Result<u8, LockError> {
        inside.wait().await;
        Ok(1)
    }

    /// The two admitted calls wait at the barrier until the third has been rejected.
    async fn counted(call: impl Future<Output = Result<u8, LockError>>, inside: &Barrier) -> u8 {
        let ran = call.await.unwrap();
        if ran == 0 {
            inside.wait().await;
        }
        ran
    }

    run(async {
        let inside = &Barrier::new(3);
        let service = Service { most: 2, inside };
        let call = || counted(service.call(), inside);
        let (one, other, third) = tokio::join!(call(), call(), call());
        assert_eq!(one + other + third, 2);

        let call = || counted(two(inside), inside);
        let (one, other, third) = tokio::join!(call(), call(), call());
        assert_eq!(one + other + third, 2);

        let none = Service { most: 0, inside }.call().await;
        assert!(matches!(none, Err(LockError::InvalidOptions { .. })), "{none:?}");
    });
}
