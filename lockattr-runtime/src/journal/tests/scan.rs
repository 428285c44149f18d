use std::fs::{self, File, Permissions};
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::time::Duration;

use rustix::fs::{CWD, FileType, Mode, mknodat};
use uuid::Uuid;

use super::{Fixture, NO_KEYS, PID, keys, lease, open_for_writing, unlock};
use crate::journal::directory::{Directory, random_file_name};
use crate::journal::format::{MAX_SLOTS, slot_offset};
use crate::journal::identity::{self, Identity};
use crate::journal::scan::delay_after;
use crate::time::Moment;

#[test]
fn a_copy_of_a_live_file_is_ignored() {
    let fixture = Fixture::new();
    let (_journal, path) = fixture.journal_with(&[lease("a")]);
    fs::copy(&path, path.with_file_name(random_file_name())).unwrap();
    assert_eq!(fixture.recoverable_keys(), NO_KEYS);
}

#[test]
fn a_linked_or_renamed_file_keeps_its_lock_and_is_found_once() {
    let fixture = Fixture::new();
    let (journal, path) = fixture.journal_with(&[lease("a")]);
    fs::hard_link(&path, path.with_file_name(random_file_name())).unwrap();
    fs::rename(&path, path.with_file_name(random_file_name())).unwrap();
    assert_eq!(fixture.recoverable_keys(), NO_KEYS);
    unlock(&journal);
    assert_eq!(fixture.recoverable_keys(), ["a"]);
}

#[test]
fn files_of_another_boot_or_store_are_ignored() {
    let fixture = Fixture::new();
    fixture.dead_file_of(&Identity { boot_id: Uuid::nil(), ..fixture.identity }, PID, &["boot"]);
    fixture.dead_file_of(&Identity::new("other").unwrap(), PID, &["store"]);
    fixture.dead_file(PID, &["ours"]);
    assert_eq!(fixture.recoverable_keys(), ["ours"]);
}

#[test]
fn a_file_or_subdirectory_with_another_mode_is_ignored() {
    let fixture = Fixture::new();
    let file = fixture.dead_file(PID, &["a"]);
    for (path, wrong, right) in [(file.as_path(), 0o640, 0o600), (file.parent().unwrap(), 0o770, 0o2700)] {
        fs::set_permissions(path, Permissions::from_mode(wrong)).unwrap();
        assert_eq!(fixture.recoverable_keys(), NO_KEYS);
        fs::set_permissions(path, Permissions::from_mode(right)).unwrap();
        assert_eq!(fixture.recoverable_keys(), ["a"]);
    }
}

#[test]
fn a_subdirectory_of_another_owner_is_refused() {
    let fixture = Fixture::new();
    fixture.dead_file(PID, &["a"]);
    let other_user = Directory { uid: fixture.directory.uid + 1, ..fixture.directory.clone() };
    assert!(other_user.pids().is_empty());
    fs::rename(fixture.directory.subdirectory_path(PID), other_user.subdirectory_path(PID)).unwrap();
    assert_eq!(other_user.open_subdirectory(PID).unwrap_err().kind(), std::io::ErrorKind::PermissionDenied);
}

#[test]
fn symbolic_links_are_not_followed() {
    let fixture = Fixture::new();
    let file = fixture.dead_file(PID, &["a"]);
    let moved = fixture.temp.path().join("moved");
    for path in file.ancestors().take(2) {
        fs::rename(path, &moved).unwrap();
        symlink(&moved, path).unwrap();
        assert_eq!(fixture.recoverable_keys(), NO_KEYS);
        fs::remove_file(path).unwrap();
        fs::rename(&moved, path).unwrap();
        assert_eq!(fixture.recoverable_keys(), ["a"]);
    }
}

#[test]
fn a_fifo_and_a_huge_file_are_ignored() {
    let fixture = Fixture::new();
    let huge = fixture.dead_file(PID, &["huge"]);
    open_for_writing(&huge).set_len(slot_offset(MAX_SLOTS + 1)).unwrap();
    let fifo = huge.with_file_name(random_file_name());
    mknodat(CWD, &fifo, FileType::Fifo, Mode::from_raw_mode(0o600), 0).unwrap();
    fixture.dead_file(PID, &["a"]);
    assert_eq!(fixture.recoverable_keys(), ["a"]);
}

#[test]
fn a_dead_file_without_leases_is_removed_but_not_one_being_created() {
    let fixture = Fixture::new();
    let dead = fixture.dead_file(PID, &[]);
    let (_, new) = fixture.empty_file(PID);
    assert!(fixture.journal().find_dead(Some(PID)).is_empty());
    assert_eq!((dead.exists(), new.exists()), (false, true));
}

#[test]
fn each_scanner_has_a_file_once_at_a_time() {
    let fixture = Fixture::new();
    let path = fixture.dead_file(PID, &["a"]);
    let scan_in_progress = File::open(&path).unwrap();
    assert!(identity::try_lock_shared(&scan_in_progress));
    let journal = fixture.journal();
    let found = journal.find_dead(Some(PID));
    assert_eq!(keys(&found), ["a"]);
    assert!(journal.find_dead(Some(PID)).is_empty());
    assert_eq!(fixture.recoverable_keys(), ["a"]);
    drop(found);
    journal.find_dead(Some(PID)).pop().unwrap().remove_file();
    assert!(!path.parent().unwrap().exists());
}

#[test]
fn only_full_scans_are_rate_limited() {
    assert_eq!(delay_after(Duration::from_millis(1)), Duration::from_millis(100));
    assert_eq!(delay_after(Duration::from_millis(10)), Duration::from_millis(500));
    let fixture = Fixture::new();
    fixture.dead_file(PID, &["a"]);
    let (journal, start) = (fixture.journal(), Moment::now());
    assert_eq!(keys(&journal.find_dead(None)), ["a"]);
    let next_full_scan = &journal.scanner.next_full_scan;
    assert!((start + Duration::from_millis(100)..Moment::NEVER).contains(&*next_full_scan.lock()));
    *next_full_scan.lock() = start + Duration::from_secs(3600);
    assert!(journal.find_dead(None).is_empty());
    assert_eq!(keys(&journal.find_dead(Some(PID))), ["a"]);
    *next_full_scan.lock() = start;
    assert_eq!(keys(&journal.find_dead(None)), ["a"]);
}

#[test]
fn a_pid_selects_one_of_a_thousand_files() {
    let fixture = Fixture::new();
    let journal = fixture.journal();
    for pid in 10_000_000..10_001_000 {
        fixture.dead_file(pid, &[pid.to_string().as_str()]);
    }
    assert_eq!(keys(&journal.find_dead(Some(10_000_500))), ["10000500"]);
    assert_eq!(journal.find_dead(None).len(), 1_000);
}
