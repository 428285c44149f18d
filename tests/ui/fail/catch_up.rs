use lockattr::{LockError, distributed_lock};

#[distributed_lock(key = "a", catch_up)]
async fn without_once_per() -> Result<(), LockError> { Ok(()) }

#[distributed_lock(key = "a", once_per = "1d", catch_up)]
async fn with_a_duration() -> Result<(), LockError> { Ok(()) }

fn main() {}
