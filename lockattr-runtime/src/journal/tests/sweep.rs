use std::fs;
use std::time::{Duration, SystemTime};

use uuid::Uuid;

use super::{Fixture, PID, lease, open_for_writing};
use crate::journal::identity::Identity;
use crate::journal::sweep::{MAX_ENTRIES, RETENTION, sweep};

const HOUR: Duration = Duration::from_secs(3600);

fn sweep_after(fixture: &Fixture, delay: Duration) {
    sweep(&fixture.directory, &fixture.identity, SystemTime::now() + delay);
}

#[test]
fn empty_subdirectories_and_dead_files_without_leases_go_at_once() {
    let fixture = Fixture::new();
    fixture.dead_file(1, &[]);
    fixture.dead_file_of(&Identity::new("other").unwrap(), 2, &[]);
    fs::remove_file(fixture.empty_file(3).1).unwrap();
    sweep_after(&fixture, Duration::ZERO);
    assert!(fixture.directory.pids().is_empty());
}

#[test]
fn dead_and_invalid_files_go_a_day_after_they_were_first_seen() {
    let fixture = Fixture::new();
    let (dead, invalid) = (fixture.dead_file(PID, &["leader"]), fixture.empty_file(PID).1);
    fs::write(&invalid, "not a journal").unwrap();
    for path in [&dead, &invalid] {
        open_for_writing(path).set_modified(SystemTime::now() - 30 * RETENTION).unwrap();
    }
    sweep_after(&fixture, 2 * RETENTION);
    sweep_after(&fixture, 23 * HOUR);
    assert!(invalid.exists());
    assert_eq!(fixture.recoverable_keys(), ["leader"]);
    sweep_after(&fixture, 25 * HOUR);
    assert!(!dead.exists() && !invalid.exists());
}

#[test]
fn new_files_and_those_of_another_boot_go_a_day_after_their_last_write() {
    let fixture = Fixture::new();
    let other_boot = fixture.dead_file_of(&Identity { boot_id: Uuid::nil(), ..fixture.identity }, PID, &[]);
    let (_, new) = fixture.empty_file(PID);
    sweep_after(&fixture, 23 * HOUR);
    assert!(other_boot.exists() && new.exists());
    sweep_after(&fixture, 25 * HOUR);
    assert!(!other_boot.exists() && !new.exists());
}

#[test]
fn live_files_and_foreign_names_stay() {
    let fixture = Fixture::new();
    let (_journal, live) = fixture.journal_with(&[lease("a")]);
    let foreign_file = live.with_file_name("notes");
    fs::rename(fixture.dead_file(PID, &[]), &foreign_file).unwrap();
    let foreign_directory = fixture.directory.path.join("backup");
    fs::create_dir(&foreign_directory).unwrap();
    for _ in 0..2 {
        sweep_after(&fixture, 30 * RETENTION);
    }
    assert!(live.exists() && foreign_file.exists() && foreign_directory.exists());
}

#[test]
fn a_thousand_files_go_in_bounded_steps() {
    let fixture = Fixture::new();
    for pid in 0..1_000 {
        fixture.dead_file(pid, &[]);
    }
    for sweeps in 1..=1_000_usize.div_ceil(MAX_ENTRIES) {
        sweep_after(&fixture, Duration::ZERO);
        assert_eq!(fixture.directory.pids().len(), 1_000_usize.saturating_sub(sweeps * MAX_ENTRIES));
    }
}
