use lockattr::{LockError, distributed_lock};

#[distributed_lock(key = "a", on_busy = skip_done)]
async fn without_a_limit() -> Result<(), LockError> { Ok(()) }

fn main() {}
