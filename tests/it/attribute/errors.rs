//! How a lock error is converted to the function's return type.

use async_trait::async_trait;
use lockattr::{LockError, distributed_lock};

use crate::support::{locker, run};

/// An error without a `From<LockError>`, like the status codes of web frameworks.
#[derive(Debug, PartialEq, Eq)]
enum Status {
    Teapot,
    Conflict,
    Gone,
    Unavailable,
}

fn status(error: LockError) -> Status {
    match error {
        error if error.is_busy() => Status::Conflict,
        LockError::Lost { .. } => Status::Gone,
        _ => Status::Unavailable,
    }
}

type Answer<T> = Result<T, Status>;

#[test]
fn on_error_map_converts_the_lock_error() {
    #[distributed_lock(key = "errors-map", on_error = map(status))]
    async fn go(fails: bool) -> Answer<u8> {
        if fails {
            return Err(Status::Teapot);
        }
        std::future::ready(Err(Status::Teapot)).await.or(Ok(1))
    }
    #[distributed_lock(key = key, on_error = map(status))]
    async fn wrong(key: &str) -> Answer<()> {
        Ok(())
    }
    #[distributed_lock(key = "errors-map", expires = "200ms", renew = false, on_error = map(status))]
    async fn lost() -> Answer<()> {
        std::future::pending().await
    }
    run(async {
        assert_eq!(go(false).await, Ok(1));
        assert_eq!(go(true).await, Err(Status::Teapot));
        assert_eq!(wrong("").await, Err(Status::Unavailable));
        let guard = locker().lock("errors-map").acquire().await.unwrap();
        assert_eq!(go(false).await, Err(Status::Conflict));
        guard.release().await.unwrap();
        assert_eq!(lost().await, Err(Status::Gone));
    });
}

#[test]
fn the_question_mark_operator_uses_the_functions_own_error_type() {
    #[distributed_lock(key = "errors-mark", held = lease, on_error = map(status))]
    async fn go(text: &str) -> Answer<u8> {
        lease.check().map_err(status)?;
        let number = text.parse().map_err(|_| Status::Teapot)?;
        Err(Status::Gone).or(Ok::<_, Status>(number))?;
        Ok(number)
    }
    assert_eq!(run(go("7")), Ok(7));
    assert_eq!(run(go("x")), Err(Status::Teapot));
}

#[test]
fn on_error_map_accepts_paths_generics_and_closures() {
    struct Service {
        name: String,
    }
    impl Service {
        fn failed(error: LockError) -> Vec<LockError> {
            vec![error]
        }

        #[distributed_lock(key = "errors-kind", on_error = map(Self::failed))]
        async fn associated(&self) -> Result<impl Fn() -> usize + use<'_>, Vec<LockError>> {
            Ok(|| self.name.len())
        }
    }
    #[async_trait]
    trait Counts {
        async fn count(&self, name: String) -> Answer<usize>;
    }
    #[async_trait]
    impl Counts for Service {
        #[distributed_lock(key = "errors-kind", on_error = map(status))]
        async fn count(&self, name: String) -> Answer<usize> {
            Ok(name.len() + self.name.len())
        }
    }
    #[distributed_lock(key = "errors-kind", on_error = map(Box::from))]
    async fn generic() -> Result<u8, Box<LockError>> {
        Ok(1)
    }
    #[distributed_lock(key = "errors-kind", on_error = map(|error| error.is_busy()))]
    async fn closure(id: u8) -> Result<u8, bool> {
        Ok(id)
    }
    fn spawnable<F: Future + Send>(future: F) -> F {
        future
    }
    run(async {
        let service = Service { name: "a".to_owned() };
        assert_eq!(service.associated().await.unwrap()(), 1);
        assert_eq!(service.count("bc".to_owned()).await, Ok(3));
        assert_eq!(generic().await.unwrap(), 1);
        assert_eq!(spawnable(closure(7)).await, Ok(7));
        let guard = locker().lock("errors-kind").acquire().await.unwrap();
        assert!(service.associated().await.err().unwrap()[0].is_busy());
        assert_eq!(service.count(String::new()).await, Err(Status::Conflict));
        assert!(generic().await.unwrap_err().is_busy());
        assert_eq!(closure(7).await, Err(true));
        guard.release().await.unwrap();
    });
}

#[test]
fn a_handler_supplies_the_whole_return_value() {
    #[distributed_lock(key = key, on_error = handle(status))]
    async fn respond(key: &str) -> Status {
        Status::Teapot
    }
    #[distributed_lock(key = "errors-handle", on_error = handle(|error| error.http_status()))]
    async fn opaque() -> impl ToString {
        200
    }
    #[distributed_lock(key = "errors-handle", max_hold = "100ms", on_error = handle(status))]
    async fn lost() -> Status {
        std::future::pending().await
    }
    run(async {
        assert_eq!(respond("errors-handle").await, Status::Teapot);
        assert_eq!(respond("").await, Status::Unavailable);
        assert_eq!(opaque().await.to_string(), "200");
        let guard = locker().lock("errors-handle").acquire().await.unwrap();
        assert_eq!(respond("errors-handle").await, Status::Conflict);
        assert_eq!(opaque().await.to_string(), "409");
        guard.release().await.unwrap();
        assert_eq!(lost().await, Status::Gone);
    });
}

#[test]
fn a_skipped_call_does_not_reach_the_handler() {
    static SEEN: std::sync::Mutex<Vec<Status>> = std::sync::Mutex::new(Vec::new());
    #[distributed_lock(key = key, on_busy = skip, on_error = handle(|e| SEEN.lock().unwrap().push(status(e))))]
    async fn job(key: &str) {
        SEEN.lock().unwrap().push(Status::Teapot);
    }
    run(async {
        job("errors-skip").await;
        let _guard = locker().lock("errors-skip").acquire().await.unwrap();
        job("errors-skip").await;
        job("").await;
    });
    assert_eq!(*SEEN.lock().unwrap(), [Status::Teapot, Status::Unavailable]);
}

/// `ci/test.sh` runs Clippy on this.
#[test]
#[forbid(clippy::result_large_err)]
fn a_large_mapped_error_trips_no_lint() {
    struct Response([u8; 256]);
    fn busy(_: LockError) -> Response {
        Response([1; 256])
    }
    // Outside a trait's implementation, the signature itself would trip the lint.
    trait Pay: Sized {
        async fn pay(nests: bool) -> Result<u8, Self>;
    }
    impl Pay for Response {
        #[distributed_lock(key = "errors-large", on_error = map(busy))]
        async fn pay(nests: bool) -> Result<u8, Response> {
            if nests { Box::pin(Self::pay(false)).await } else { Ok(0) }
        }
    }
    run(async { assert_eq!(Response::pay(true).await.map_err(|Response(bytes)| bytes[0]), Err(1)) });
}

#[test]
fn the_advice_for_generic_and_infallible_errors_compiles() {
    #[distributed_lock(key = "errors-advice")]
    async fn generic<E: From<LockError>>() -> Result<Result<u8, E>, E> {
        Ok(Ok(infallible().await.unwrap_or_default()))
    }
    #[distributed_lock(key = "errors-advice", on_error = handle(|_| Ok(7)))]
    async fn infallible() -> Result<u8, std::convert::Infallible> {
        Ok(0)
    }
    run(async { assert_eq!(generic::<LockError>().await.unwrap().unwrap(), 7) });
}

#[test]
fn an_error_that_records_its_location_points_at_the_locked_function() {
    struct Report(&'static std::panic::Location<'static>);

    impl From<LockError> for Report {
        #[track_caller]
        fn from(_: LockError) -> Self {
            Self(std::panic::Location::caller())
        }
    }
    #[distributed_lock(key = key)]
    async fn plain(key: &str) -> Result<(), Report> {
        Ok(())
    }
    #[distributed_lock(key = key)]
    fn blocking(key: &str) -> Result<(), Report> {
        Ok(())
    }
    run(async {
        for result in [plain("").await, blocking("")] {
            assert_eq!(result.unwrap_err().0.file(), file!());
        }
    });
}
