use lockattr::{LockError, distributed_lock};

#[distributed_lock(key = "a", expires = "5 parsecs")]
async fn go() -> Result<(), LockError> { Ok(()) }

#[distributed_lock(key = "a", once_per = "1M", max_hold = "30M")]
async fn monthly() -> Result<(), LockError> { Ok(()) }

fn main() {}
