//! After a month of use, a store has about a week's records. `benches/stores` runs this with more keys.

mod aging;

const CALLS_PER_DAY: usize = 10;

macro_rules! levels_off {
    ($($store:ident)+) => {$(
        #[tokio::test]
        async fn $store() {
            aging::assert_levels_off(&aging::run(stringify!($store), CALLS_PER_DAY).await.unwrap(), CALLS_PER_DAY);
        }
    )+};
}

levels_off!(sqlite redis redis_volatile postgres mysql);

mod release_check {
    use super::*;

    levels_off!(mongodb etcd zookeeper kubernetes s3);
}
