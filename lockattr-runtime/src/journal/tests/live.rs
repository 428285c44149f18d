use std::fs::{self, File, Permissions};
use std::io::{ErrorKind, Write as _};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::{process, slice, thread};

use rustix::io::{FdFlags, fcntl_getfd};

use super::{Fixture, NO_KEYS, STORE, lease, unlock};
use crate::journal::format::{MAX_SLOTS, slot_offset};
use crate::journal::{Journal, identity};
use crate::lease::Lease;

#[test]
fn leases_are_found_only_once_the_lock_is_gone() {
    let fixture = Fixture::new();
    let b = lease("b");
    let a = Lease { owner: b.owner, ..lease("a") };
    let (journal, _) = fixture.journal_with(&[b.clone(), a.clone()]);
    assert!(journal.find_dead(Some(process::id())).is_empty());
    assert_eq!(fixture.recoverable_keys(), NO_KEYS);
    unlock(&journal);
    let found = fixture.journal().find_dead(Some(process::id()));
    assert_eq!(*found[0].leases[0], [a, b]);
}

#[test]
fn files_are_private_and_the_shared_lock_cannot_write() {
    let fixture = Fixture::new();
    let (journal, path) = fixture.journal_with(&[]);
    let modes: Vec<u32> =
        path.ancestors().take(3).map(|path| path.metadata().unwrap().mode() & 0o777).collect();
    assert_eq!(modes, [0o600, 0o700, 0o700]);
    let mut shared = journal.share_lock().unwrap();
    assert!(shared.write_all(b"x").is_err());
    assert!(fcntl_getfd(&shared).unwrap().contains(FdFlags::CLOEXEC));
    let reader = File::open(path).unwrap();
    drop(journal);
    assert!(!identity::try_lock_shared(&reader));
}

#[test]
fn a_new_directory_is_shared_only_if_its_parent_is() {
    for (parent_mode, expected) in [(0o755, 0o700), (0o770, 0o1770), (0o777, 0o1777)] {
        let parent = tempfile::tempdir().unwrap();
        fs::set_permissions(parent.path(), Permissions::from_mode(parent_mode)).unwrap();
        let directory = parent.path().join("takeover");
        let _journal = Journal::create(&directory, STORE).unwrap();
        assert_eq!(fs::metadata(&directory).unwrap().mode() & 0o7777, expected);
    }
}

#[test]
fn a_subdirectory_that_others_can_read_is_refused() {
    let fixture = Fixture::new();
    let path = fixture.directory.subdirectory_path(process::id());
    fs::create_dir(&path).unwrap();
    fs::set_permissions(&path, Permissions::from_mode(0o755)).unwrap();
    assert_eq!(
        Journal::create(&fixture.directory.path, STORE).unwrap_err().kind(),
        ErrorKind::PermissionDenied
    );
}

#[test]
fn removed_slots_are_erased_and_reused() {
    let fixture = Fixture::new();
    let (journal, path) = fixture.journal_with(&[lease("kept")]);
    for _ in 0..10 {
        let (released, ticket) = (lease("released"), lease("ticket"));
        journal.add(slice::from_ref(&released)).unwrap();
        journal.add(slice::from_ref(&ticket)).unwrap();
        journal.remove(released.owner);
        journal.remove(released.owner);
        journal.remove_or_invalidate(ticket.owner).unwrap();
    }
    journal.add(&[lease("new")]).unwrap();
    assert_eq!(path.metadata().unwrap().len(), slot_offset(3));
    unlock(&journal);
    assert_eq!(fixture.recoverable_keys(), ["kept", "new"]);
}

#[test]
fn a_full_journal_refuses_leases_and_stays_recoverable() {
    let fixture = Fixture::new();
    let (journal, _) = fixture.journal_with(&vec![lease("a"); MAX_SLOTS]);
    assert!(journal.add(&[lease("b")]).is_err());
    unlock(&journal);
    assert_eq!(fixture.recoverable_keys(), ["a"]);
}

#[test]
fn a_ticket_that_cannot_be_erased_invalidates_the_file_or_fails() {
    let fixture = Fixture::new();
    let ticket = lease("ticket");
    let (journal, path) = fixture.journal_with(slice::from_ref(&ticket));
    let link = fixture.temp.path().join("link");
    fs::hard_link(&path, &link).unwrap();
    journal.writer.lock().file = File::open(&path).unwrap();
    journal.remove(ticket.owner);
    assert!(journal.remove_or_invalidate(ticket.owner).is_err());
    fs::remove_file(link).unwrap();
    journal.remove_or_invalidate(ticket.owner).unwrap();
    assert!(!path.exists());
    assert!(journal.add(&[lease("later")]).is_err());
}

#[test]
fn a_dropped_journal_leaves_nothing_even_for_a_scan_in_progress() {
    let fixture = Fixture::new();
    let (journal, path) = fixture.journal_with(&[lease("a")]);
    fs::hard_link(&path, fixture.temp.path().join("link")).unwrap();
    let reader = File::open(&path).unwrap();
    drop(journal);
    assert!(!path.parent().unwrap().exists());
    assert_eq!(identity::read_leases(&reader), None);
}

#[test]
fn an_exiting_process_removes_only_an_empty_file() {
    let fixture = Fixture::new();
    let held = lease("a");
    let (journal, path) = fixture.journal_with(slice::from_ref(&held));
    journal.remove_file_if_empty();
    assert!(path.exists());
    journal.remove(held.owner);
    journal.remove_file_if_empty();
    assert!(!path.parent().unwrap().exists());
}

#[test]
fn a_deleted_directory_frees_nothing() {
    let fixture = Fixture::new();
    let (journal, path) = fixture.journal_with(&[lease("a")]);
    let reader = File::open(path).unwrap();
    fs::remove_dir_all(&fixture.directory.path).unwrap();
    journal.add(&[lease("b")]).unwrap();
    journal.sweep();
    assert!(journal.find_dead(None).is_empty());
    assert_eq!(fixture.recoverable_keys(), NO_KEYS);
    assert_eq!(identity::read_leases(&reader), None);
}

#[test]
fn creation_survives_concurrent_scans_sweeps_and_removals() {
    let fixture = Fixture::new();
    thread::scope(|scope| {
        for _ in 0..3 {
            scope.spawn(|| {
                for _ in 0..200 {
                    let journal = fixture.journal();
                    journal.add(&[lease("a")]).unwrap();
                    assert!(journal.find_dead(Some(process::id())).is_empty());
                    journal.sweep();
                    assert_eq!(journal.share_lock().unwrap().metadata().unwrap().nlink(), 1);
                }
            });
        }
    });
}
