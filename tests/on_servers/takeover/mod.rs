//! A dead process's locks are taken over at once, and a live process's never.
//!
//! Holders are child processes. Their leases outlast every timeout here, so no grant can come from an expiry.

mod cases;
mod files;
mod fixture;
mod holder;
mod log;
mod pin;
mod processes;
mod settings;

/// Runs the cases that every store must pass.
macro_rules! store_tests {
    ($store:ident) => {
        store_tests!($store:
            a_new_call_without_a_wait_gets_the_key
            a_queued_waiter_gets_the_key
            a_call_behind_another_waiter_frees_the_key
            a_campaign_wins
            several_keys_are_freed
            only_a_dead_reader_is_removed
            only_a_dead_holders_permit_returns
            only_a_live_holder_causes_a_mode_conflict
            no_minimum_hold_starts
            a_crashed_webhook_reruns
            a_plain_window_stays_used
            a_crashed_plain_lock_is_not_done
            a_crashed_job_with_rerun_failed_reruns
        );
    };
    ($store:ident: $($case:ident)+) => {
        mod $store {
            $(
                #[tokio::test]
                async fn $case() {
                    super::cases::$case(&super::fixture::Fixture::$store()).await;
                }
            )+
        }
    };
}

store_tests!(sqlite);
store_tests!(etcd);
store_tests!(postgres);
store_tests!(redis);
