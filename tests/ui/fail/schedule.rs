use lockattr::{LockError, distributed_lock};

#[distributed_lock(key = "a", once_per = "30 2 * *")]
async fn four_fields() -> Result<(), LockError> { Ok(()) }

#[distributed_lock(key = "a", once_per = "@dayly")]
async fn unknown_name() -> Result<(), LockError> { Ok(()) }

#[distributed_lock(key = "a", once_per = "1d", time_zone = "UTC")]
async fn zone_of_a_duration() -> Result<(), LockError> { Ok(()) }

#[distributed_lock(key = "a", once_per = "@daily", time_zone = "UTC", window_offset = "1h")]
async fn with_an_offset() -> Result<(), LockError> { Ok(()) }

fn main() {}
