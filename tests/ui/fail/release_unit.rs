use lockattr::{LockError, distributed_lock};

#[distributed_lock(key = "a", release = unit)]
fn blocking() -> Result<(), LockError> {
    Ok(())
}

#[distributed_lock(key = "a", once_per = "1d", release = unit)]
async fn job() -> Result<(), LockError> {
    Ok(())
}

fn main() {}
