use lockattr::{LockError, distributed_lock};

#[distributed_lock(key = "a", once_per = "@daily", time_zone = "UTC")]
async fn without_the_feature() -> Result<(), LockError> { Ok(()) }

fn main() {}
