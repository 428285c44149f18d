//! A conformance test suite for [`Store`](crate::store::Store) implementations.
//!
//! Invoke [`conformance!`](crate::conformance!) in a test file to generate the tests:
//!
//! ```
//! # extern crate lockattr_runtime as lockattr;
//! use lockattr::store::MemoryStore;
//!
//! /// The records of one storage, shared by all handles on it.
//! fn storage(name: String) -> MemoryStore {
//!     use std::collections::HashMap;
//!     use std::sync::{LazyLock, Mutex};
//!     static STORAGES: LazyLock<Mutex<HashMap<String, MemoryStore>>> = LazyLock::new(Mutex::default);
//!     STORAGES.lock().unwrap().entry(name).or_default().clone()
//! }
//!
//! lockattr::conformance! {
//!     name: memory,
//!     open: |storage_name| async move { storage(storage_name) },
//!     supports: {
//!         shared: yes,
//!         permits: yes,
//!         atomic_many: yes,
//!         keep: yes,
//!         once_per: yes,
//!         token_blocks: yes,
//!         token_floor: yes,
//!         watch: yes,
//!         one_step: yes,
//!         queue: yes,
//!         any_executor: yes,
//!         processes: "its records are in one process",
//!         fresh_clients: yes,
//!         waitlist: "its waiters have a queue",
//!         recent_runs: yes,
//!     }
//! }
//! # fn main() {}
//! ```
//!
//! # Arguments
//!
//! * `name` is the module of the generated tests, as in `memory::exclusion::a_free_key_is_granted`.
//! * `open` returns a handle to the named storage, such as a file, table, database or prefix. Names have up
//!   to 60 letters, digits and underscores. Handles with the same name share their records, even across
//!   processes, and different names are isolated. It is called several times per test, inside a tokio
//!   runtime, and must panic if the server is unavailable.
//! * `supports` has one row per optional capability: `yes`, or the reason that it is missing. Tests that need
//!   a missing capability are ignored with that reason. One test verifies that the rows match
//!   [`Store::supports`](crate::store::Store::supports).
//!
//! These rows have no corresponding feature:
//!
//! * `any_executor`: the store's futures run without tokio, and a handle outlives the runtime that created
//!   it.
//! * `processes`: other processes can access the storage.
//! * `fresh_clients`: leases expire even if no client observes them, which is true of all stores except
//!   [`Cells`](crate::store::Cells) with neither ages nor markers.
//! * `waitlist`: the store is a wrapper that forwards [`Store::waitlist`](crate::store::Store::waitlist).
//! * `recent_runs`: the store has [`Feature::RecentRuns`](crate::store::Feature::RecentRuns), as every `Cells` store does.
//!
//! # Running the suite
//!
//! A failing test prints the violated rule, the observed result, and the preceding requests and responses.
//!
//! On a busy machine, a slow response can fail a case, so run that case again alone.
//!
//! Each run uses new keys and leaves its records behind. Do not run the suite concurrently on the same
//! storage.

// Test functions are private and only reachable through `suite!`, so one that is not listed is dead code.
#![allow(clippy::unwrap_used, clippy::missing_panics_doc, reason = "a case fails by panicking")]

mod any;
mod cancel;
mod child;
mod concurrent;
mod contention;
mod duplicates;
mod exclusion;
mod expiry;
mod fencing;
mod fixture;
mod fresh_clients;
mod keys;
mod leaders;
mod locker;
mod many;
mod minimum_hold;
mod operation_log;
mod operators;
mod outcomes;
mod pauses;
mod queueing;
mod release;
mod renewal;
mod retention;
mod runtimes;
mod settling;
mod sharing;
mod suite;
mod table;
mod tickets;
mod waitlist;
mod watching;
mod windows;

pub use fixture::Bench;
#[doc(hidden)]
pub use fixture::run;
use suite::suite;
#[doc(hidden)]
pub use table::check as check_table;

suite! {
    ($)
    rows: shared permits atomic_many keep once_per token_blocks token_floor watch one_step queue any_executor processes
        fresh_clients waitlist recent_runs;

    exclusion {
        a_free_key_is_granted;
        a_held_key_is_refused_and_names_its_holder;
        a_live_lease_is_not_taken_over_by_an_equal_request;
        another_handle_sees_the_lease;
        different_keys_do_not_exclude_each_other;
        of_many_first_requests_one_is_granted needs one_step;
        of_many_first_requests_at_most_one_is_granted;
        a_mode_that_is_not_supported_is_refused;
    }
    keys {
        keys_are_their_exact_bytes;
        a_key_of_383_bytes_is_kept_whole;
        list_takes_a_prefix_literally;
        list_pages_in_the_order_of_bytes;
    }
    expiry {
        an_expired_lease_is_taken_over_but_not_before_its_time;
        an_expired_attempt_is_spent;
        an_expired_holder_does_not_disturb_its_successor;
        a_lock_delay_keeps_an_expired_lease_out;
        a_lock_delay_does_not_hold_back_a_released_key;
        what_remains_is_at_most_the_ttl_and_shrinks;
    }
    fencing {
        tokens_grow_over_release_expiry_and_force;
        tokens_grow_after_the_record_was_collected;
        a_token_is_an_exact_double;
        a_block_of_tokens_is_the_holders_alone needs token_blocks;
        a_grant_honours_the_token_floor needs token_floor;
        a_renewal_honours_the_token_floor needs token_floor;
        a_token_floor_moves_the_whole_block needs token_blocks token_floor;
    }
    renewal {
        a_renewal_keeps_the_lease_beyond_its_first_ttl;
        a_renewal_keeps_the_token;
        a_renewal_never_shortens;
        another_owner_renews_nothing;
        an_unknown_key_is_not_created;
        a_released_lease_is_not_revived;
        an_expired_lease_is_not_revived;
    }
    release {
        a_released_key_is_free_at_once;
        a_second_release_does_no_harm;
        another_owner_releases_nothing;
        an_unknown_key_is_not_released_nor_created;
        an_expired_lease_is_released_without_a_lock_delay;
    }
    minimum_hold {
        a_kept_key_is_taken_until_its_time_and_then_free needs keep;
        a_kept_key_has_no_owner needs keep;
        a_kept_key_needs_no_lock_delay needs keep;
        keep_counts_from_the_grant needs keep;
        a_second_release_changes_no_keep needs keep;
        a_kept_key_can_be_forced needs keep;
        a_lost_lease_is_not_kept needs keep;
        a_late_success_is_kept needs keep;
        a_late_success_of_a_reader_is_kept needs shared keep;
        a_late_success_keeps_all_its_keys needs keep;
        a_late_success_does_not_disturb_its_successor needs keep;
        a_minimum_hold_outlasts_its_process needs keep;
    }
    windows {
        a_window_has_one_grant_even_after_release needs once_per;
        a_crash_uses_up_its_window needs once_per;
        only_an_expired_provisional_lease_reopens_its_window needs once_per;
        a_late_success_uses_up_its_window needs once_per;
        the_next_window_has_another_grant needs once_per;
        an_offset_moves_the_windows_or_is_refused needs once_per;
        a_request_without_a_window_does_not_care needs once_per;
        a_plain_holder_uses_no_later_window needs once_per;
        a_reader_is_not_a_run_of_the_job needs shared once_per;
        a_permit_holder_is_not_a_run_of_the_job needs permits once_per;
        an_unused_grant_leaves_its_window_open needs once_per;
        an_unused_lease_reopens_no_window_of_another_grant needs once_per;
        a_refused_key_leaves_the_windows_of_the_others_open needs once_per;
        an_operator_reopens_a_window_for_one_more_grant needs once_per;
        collect_does_not_forget_a_window needs once_per;
    }
    outcomes {
        a_scheduled_run_uses_its_window_however_it_ends needs once_per;
        an_extra_run_records_its_outcome_and_changes_no_window needs once_per;
        a_crashed_or_unused_run_is_no_success needs once_per;
    }
    pauses {
        only_an_idle_job_can_be_paused;
        a_pause_blocks_every_call_and_is_never_done needs once_per;
        no_other_request_ends_a_pause_or_erases_its_run needs once_per;
        a_pause_ends_by_itself_and_invents_no_success needs once_per;
    }
    duplicates {
        a_live_owner_gets_its_token_again_and_no_more_time;
        a_released_attempt_does_not_come_back;
        a_lost_answer_is_found_again;
        a_late_acquire_of_a_finished_attempt_is_refused;
        a_late_renewal_revives_nothing;
        a_late_release_frees_nobody_elses_lease;
        a_shorter_renewal_that_lands_late_shortens_nothing;
    }
    many {
        all_are_granted_with_their_tokens;
        one_that_is_taken_leaves_none_held;
        one_that_is_spent_leaves_none_held;
        a_repeat_gives_the_same_tokens;
        all_are_released_and_once_more_without_harm;
        a_refusal_is_never_seen_by_others needs atomic_many;
        opposite_orders_never_share needs atomic_many;
    }
    operators {
        inspect_shows_what_a_key_is;
        list_shows_what_is_not_free;
        free_keys_with_recent_runs_are_listed needs recent_runs;
        force_needs_the_observed_token;
        a_forced_attempt_is_over_for_good;
        an_expired_lease_can_be_forced;
        force_of_an_unknown_key_creates_nothing;
        audit_and_bounds_answer;
    }
    sharing {
        readers_are_in_together_and_a_writer_alone needs shared;
        a_waiting_writer_gets_its_turn needs shared;
        a_writer_that_gave_up_keeps_nobody_out_for_long needs shared;
        a_writer_that_waits_briefly_keeps_others_out_as_briefly needs shared;
        each_reader_has_a_lease_of_its_own needs shared;
        a_reader_stays_in_when_the_process_of_another_ends needs shared;
        what_a_reader_asks_may_come_twice_and_late needs shared;
        a_renewal_keeps_a_reader_and_shortens_nothing needs shared;
        force_ends_all_shares needs shared;
        a_lock_delay_counts_for_readers_that_crashed needs shared;
        inspect_and_errors_name_the_holders needs shared;
        readers_take_several_keys_or_none needs shared;
        a_waiter_for_another_key_keeps_no_readers_out needs shared;
        a_waiter_for_several_keys_keeps_newcomers_out_in_order needs shared;
        many_requests_at_once_are_all_let_in needs shared;
        readers_and_writers_never_overlap needs shared;
        as_many_are_in_as_there_are_permits needs permits;
        a_place_is_free_when_its_lease_has_expired needs permits;
        a_minimum_hold_keeps_a_place needs permits;
        a_large_rate_limit_admits_exactly_its_count needs permits;
        another_number_of_permits_is_refused needs permits;
        permits_are_never_exceeded needs permits;
    }
    leaders {
        a_successor_leads_after_a_shutdown;
    }
    tickets {
        other_clients_renew_and_release_a_ticket;
        a_ticket_lasts_its_time_and_spares_the_next_holder;
        a_ticket_holds_one_permit needs permits;
    }
    fresh_clients {
        a_crashed_lease_and_its_lock_delay_end needs fresh_clients;
        a_crashed_permit_returns_while_another_is_renewed needs fresh_clients permits;
        a_crashed_reader_expires_while_others_come_and_go needs fresh_clients shared;
        a_minimum_hold_ends_while_other_permits_are_in_use needs fresh_clients permits;
    }
    retention {
        collect_spares_what_is_in_use;
        collect_spares_what_is_kept needs keep;
        collect_removes_thousands_of_keys_in_bounded_steps;
        collect_removes_nothing_that_was_just_taken;
        earlier_holders_of_collected_keys_are_refused;
        a_renewal_does_not_recreate_a_collected_key;
    }
    watching {
        a_release_is_hinted needs watch;
        a_forced_release_is_hinted needs watch;
        each_of_several_keys_is_hinted needs watch;
        a_permit_that_comes_back_is_hinted needs watch permits;
        a_waiter_that_never_asks_again_is_woken needs watch;
        a_waiter_is_woken_by_another_process needs watch processes;
    }
    queueing {
        a_release_grants_the_key_to_the_first_waiter needs queue;
        an_owner_has_one_place_and_keeps_it needs queue;
        a_waiter_that_gave_up_is_passed_over needs queue;
        a_waiter_out_of_reach_is_passed_over needs queue;
        a_place_runs_out needs queue;
        a_turn_is_a_lease_like_any_other needs queue;
        a_kept_key_goes_to_nobody needs queue;
        a_waiter_for_several_keys_gets_its_chance needs queue;
        a_holder_hears_that_others_wait needs queue;
        a_waiter_without_a_watch_has_no_place needs queue;
        a_turn_that_nobody_hears_of_goes_back needs queue;
    }
    waitlist {
        lockers_are_served_in_arrival_order needs waitlist;
        a_dead_waiter_is_evicted needs waitlist;
        a_waitlist_is_not_listed_and_is_collected needs waitlist;
    }
    cancel {
        an_acquire_dropped_anywhere_leaves_nothing_held;
        an_acquire_of_many_dropped_anywhere_leaves_nothing_held;
        a_release_dropped_anywhere_can_be_repeated;
    }
    settling {
        a_shortened_lease_ends_without_a_release;
        a_shortened_permit_ends_and_spares_the_others needs permits;
        a_call_waits_for_the_keys_of_a_cancelled_body;
    }
    runtimes {
        a_handle_outlives_the_runtime_it_was_made_on needs any_executor;
        verbs_run_under_any_executor needs any_executor;
        threads_with_runtimes_of_their_own_share_a_handle;
    }
    locker {
        the_lease_of_a_cancelled_body_expires_beside_a_held_lock;
        a_guard_excludes_and_its_token_grows;
        a_dropped_guard_frees_its_key;
        an_acquire_dropped_at_every_await_leaves_nothing_held;
        a_waiter_dropped_anywhere_does_not_stand_in_the_way;
        a_guard_is_renewed_beyond_its_ttl;
        a_forced_guard_is_lost;
        a_finished_body_is_lost_only_if_another_holder_has_run;
        a_lost_answer_is_asked_for_again;
        an_outcome_that_stays_unknown_is_undone;
        a_request_that_arrives_after_later_owners_is_undone;
        a_store_out_of_reach_is_never_busy;
        lockers_of_many_tasks_never_overlap;
    }
    concurrent {
        concurrent_requests_get_their_own_responses;
    }
    contention {
        eight_tasks_never_overlap;
        an_expired_lease_has_one_successor;
        four_processes_never_overlap_and_survive_kills needs processes;
    }
}
