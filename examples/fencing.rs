//! Uses fencing tokens to reject a stale write from a stalled process.
//!
//! A stalled holder cannot know that another has run in the meantime. The resource can: it rejects any token
//! smaller than the largest it has seen. These writers read nothing. A holder that reads first must store its token
//! with that read, as the manual's fencing guide shows.
#![expect(clippy::print_stdout, reason = "it talks to a person")]

use std::sync::{Arc, Mutex};

use lockattr::{FencingToken, Held, LockError, Locker, distributed_lock, store::MemoryStore};

/// The protected resource. In SQL: `update … set value = $1, fence = $2 where id = $3 and fence <= $2`.
#[derive(Default)]
struct Register(Mutex<(u64, &'static str)>);

impl Register {
    fn write(&self, value: &'static str, token: FencingToken) -> bool {
        let mut register = self.0.lock().expect("no writer panics");
        // Equal is fine: one holder may write many times.
        let accepted = token.get() >= register.0;
        if accepted {
            *register = (token.get(), value);
        }
        println!("{value}: {}", if accepted { "written" } else { "refused, its token is stale" });
        accepted
    }
}

/// Simulates a stall between the check and the write: without renewal and with `on_lost = continue`, the body
/// keeps running after its lock is lost.
#[distributed_lock(key = "register", expires = "300ms", renew = false, on_lost = continue, held = held)]
async fn stalled_writer(register: Arc<Register>) -> Result<(Held, bool), LockError> {
    held.check()?;
    // During the stall, the lease expires and another holder writes.
    tokio::spawn(next_writer(Arc::clone(&register))).await.expect("it does not panic")?;
    let written = register.write("the stalled writer", held.token());
    Ok((held.clone(), written))
}

#[distributed_lock(key = "register", wait = 5, held = held)]
async fn next_writer(register: Arc<Register>) -> Result<bool, LockError> {
    Ok(register.write("the next writer", held.token()))
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), LockError> {
    lockattr::install(Locker::new(MemoryStore::new()));
    let register = Arc::new(Register::default());

    let (held, stale_write) = stalled_writer(Arc::clone(&register)).await?;
    println!("the stalled writer's lock: {}", held.check().expect_err("it was lost"));

    assert!(!stale_write);
    assert_eq!(register.0.lock().expect("no writer panics").1, "the next writer");
    Ok(())
}
