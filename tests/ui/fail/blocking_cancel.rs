use lockattr::{LockError, distributed_lock};

#[distributed_lock(key = "a", on_lost = cancel)]
fn go() -> Result<u8, LockError> { Ok(1) }

fn main() {}
