use lockattr::distributed_lock;

#[distributed_lock(key = "a")]
async fn go<Failure>(work: impl FnOnce() -> Result<u8, Failure>) -> Result<u8, Failure> { work() }

struct Retry<E>(E);

impl<E> Retry<E> {
    #[distributed_lock(key = "a")]
    async fn go(self) -> Result<u8, E> { Err(self.0) }
}

fn main() {}
