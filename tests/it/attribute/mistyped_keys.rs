//! A key that was meant as a template logs one warning per call site, and stays as it is.
#![allow(unused_variables, reason = "the keys miss their arguments")]

use lockattr::store::MemoryStore;
use lockattr::{LockError, Locker, distributed_lock, holds, key};

use crate::support::{count_warnings, run};

/// Counts the warnings of a function with this key, and checks the key that it holds.
macro_rules! warnings_of {
    ($template:literal, $held:literal) => {{
        #[distributed_lock(key = $template, wait = 30)]
        async fn sync(user: u64) -> Result<bool, LockError> {
            Ok(holds($held))
        }
        count_warnings(|| assert!(run(sync(7)).unwrap()))
    }};
}

#[test]
fn another_languages_placeholder_is_reported_once() {
    assert_eq!(warnings_of!("'sync:' + #user", "'sync:' + #user"), 1);
    assert_eq!(warnings_of!("sync:$user.id", "sync:$user.id"), 1);
    assert_eq!(warnings_of!("sync:%s", "sync:%s"), 1);
    assert_eq!(warnings_of!("sync:%s:all", "sync:%s:all"), 1);
}

#[test]
fn other_keys_are_quiet() {
    assert_eq!(warnings_of!("sync:{{user}}", "sync:{user}"), 0);
    assert_eq!(warnings_of!("sync:#users", "sync:#users"), 0);
    assert_eq!(warnings_of!("sync:10%sale", "sync:10%sale"), 0);
    assert_eq!(warnings_of!("sync:#user:{user}", "sync:#user:7"), 0);
    assert_eq!(warnings_of!("user", "user"), 0);
}

#[test]
fn the_builder_reports_a_template_once_per_call_site_on_any_thread() {
    let locker = Locker::new(MemoryStore::new());
    let one = || drop(locker.lock("order:{id}"));
    assert_eq!(count_warnings(one), 1);
    assert_eq!(std::thread::scope(|scope| scope.spawn(|| count_warnings(one)).join().unwrap()), 0);
    assert_eq!(count_warnings(|| drop(locker.lock_many(["a", "order:{order.id}"]))), 1);

    let id = "{id}";
    for quiet in ["order:{7}", "{order}:7", "order{id}", "order:{}", "order:{a-b}", &key!("order:{id}")] {
        assert_eq!(count_warnings(|| drop(locker.lock(quiet))), 0, "{quiet}");
    }
}
