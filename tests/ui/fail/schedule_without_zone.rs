use lockattr::{LockError, distributed_lock};

#[distributed_lock(key = "report", once_per = "30 2 * * *")]
async fn report() -> Result<(), LockError> {
    Ok(())
}

fn main() {
    drop(report());
}
