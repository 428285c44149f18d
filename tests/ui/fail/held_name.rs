use lockattr::{LockError, distributed_lock};

#[distributed_lock(key = "a", held = id)]
async fn argument(id: u8) -> Result<u8, LockError> { Ok(id) }

#[distributed_lock(key = "a", held = "lock")]
async fn text(id: u8) -> Result<u8, LockError> { Ok(id) }

#[distributed_lock(key = "a", lease = lock)]
async fn lease(id: u8) -> Result<u8, LockError> { Ok(id) }

fn main() {}
