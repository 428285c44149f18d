//! Journals that are copied, deleted, foreign, corrupt or stale.

use std::fs::{self, DirBuilder};
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _, symlink};
use std::path::Path;
use std::process::Command;

use rustix::fs::{CWD, FileType, Mode, mknodat};

use super::fixture::{Call, Fixture, OTHER_KEY, journals_of, process_dir, wait_until};
use super::holder::{Action, Holder};

fn copy_with_attributes(from: &Path, to: &Path) {
    assert!(Command::new("cp").arg("-a").args([from, to]).status().unwrap().success());
}

/// Changes the contents of a file, and keeps its inode.
fn edit(path: &Path, change: impl FnOnce(&mut Vec<u8>)) {
    let mut bytes = fs::read(path).unwrap();
    change(&mut bytes);
    fs::write(path, bytes).unwrap();
}

#[tokio::test]
async fn only_the_user_can_read_a_journal() {
    let fixture = Fixture::sqlite();
    let holder = Holder::start(&fixture.settings, &[Call::Exclusive]).await;
    let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
    assert_eq!(mode(fixture.takeover_dir()), 0o700);
    assert_eq!(mode(&process_dir(fixture.takeover_dir(), holder.pid())), 0o700);
    assert_eq!(mode(&holder.journal(fixture.takeover_dir())), 0o600);
}

#[tokio::test]
async fn a_copied_directory_frees_no_live_lock() {
    for (call, capacity) in [(Call::Exclusive, 1), (Call::Permit, 2)] {
        let fixture = Fixture::sqlite();
        let mut holders = Vec::new();
        for _ in 0..capacity {
            holders.push(Holder::start(&fixture.settings, &[call]).await);
        }
        copy_with_attributes(fixture.takeover_dir(), &fixture.path("copy"));
        fixture.settings.with_directory(&fixture.path("copy")).assert_busy(call).await;
        drop(holders);
    }
}

#[tokio::test]
async fn a_journal_restored_from_a_backup_frees_no_live_lock() {
    let fixture = Fixture::sqlite();
    let holder = Holder::start(&fixture.settings, &[Call::Exclusive]).await;
    let journal = holder.journal(fixture.takeover_dir());
    copy_with_attributes(&journal, &fixture.path("backup"));
    fs::rename(fixture.path("backup"), &journal).unwrap();
    fixture.settings.assert_busy(Call::Exclusive).await;
}

#[tokio::test]
async fn a_deleted_directory_frees_nothing_and_fails_no_call() {
    let fixture = Fixture::sqlite();
    let mut holder = Holder::start(&fixture.settings, &[Call::Exclusive]).await;
    let locker = fixture.settings.connect().await;
    let guard = Call::OtherKey.request(&locker).acquire().await.unwrap();
    fs::remove_dir_all(fixture.takeover_dir()).unwrap();
    guard.release().await.unwrap();
    Call::OtherKey.request(&locker).acquire().await.unwrap().release().await.unwrap();
    fixture.settings.assert_busy(Call::Exclusive).await;
    holder.kill();
    fixture.settings.assert_busy(Call::Exclusive).await;
}

/// Processes in different containers can have the same process ID.
#[tokio::test]
async fn a_dead_process_with_a_live_holders_pid_frees_only_its_own_lock() {
    let fixture = Fixture::sqlite();
    let live = Holder::start(&fixture.settings, &[Call::Exclusive]).await;
    let mut dead = Holder::start(&fixture.settings, &[Call::OtherKey]).await;
    dead.kill();
    let journal = dead.journal(fixture.takeover_dir());
    let moved = process_dir(fixture.takeover_dir(), live.pid()).join(journal.file_name().unwrap());
    fs::rename(journal, moved).unwrap();
    fixture.settings.assert_busy(Call::Exclusive).await;
    fixture.settings.wait_until_not_held(OTHER_KEY).await;
}

#[tokio::test]
async fn a_corrupt_journal_frees_nothing_and_fails_no_call() {
    let corruptions: [fn(&mut Vec<u8>); 3] =
        [Vec::clear, |bytes| bytes.truncate(20), |bytes| bytes.fill(0xff)];
    for corrupt in corruptions {
        let fixture = Fixture::sqlite();
        let mut holder = Holder::start(&fixture.settings, &[Call::Exclusive]).await;
        edit(&holder.journal(fixture.takeover_dir()), corrupt);
        fixture.settings.assert_busy(Call::Exclusive).await;
        holder.kill();
        fixture.settings.assert_busy(Call::Exclusive).await;
    }
}

#[tokio::test]
async fn a_journal_of_another_store_is_left_for_that_store() {
    let (fixture, other) = (Fixture::sqlite(), Fixture::sqlite());
    Holder::start(&fixture.settings, &[Call::Exclusive]).await.kill();
    // A call that finds no permit looks at every journal.
    let other_store = other.settings.with_directory(fixture.takeover_dir());
    let _permits = (other_store.acquire(Call::Permit).await, other_store.acquire(Call::Permit).await);
    other_store.assert_busy(Call::Permit).await;
    assert!(fixture.settings.acquire_if_free(Call::Exclusive).await.is_some());
}

#[tokio::test]
async fn a_directory_with_another_users_name_is_ignored() {
    let fixture = Fixture::sqlite();
    let mut holder = Holder::start(&fixture.settings, &[Call::Permit]).await;
    let _permit = fixture.settings.acquire(Call::Permit).await;
    holder.kill();
    let other_user = rustix::process::geteuid().as_raw() + 1;
    let renamed = fixture.takeover_dir().join(format!("{other_user}-{}", holder.pid()));
    fs::rename(process_dir(fixture.takeover_dir(), holder.pid()), &renamed).unwrap();
    fixture.settings.assert_busy(Call::Permit).await;
    assert_eq!(fs::read_dir(renamed).unwrap().count(), 1);
}

#[tokio::test]
async fn a_link_or_a_pipe_in_place_of_a_journal_is_ignored() {
    let fixture = Fixture::sqlite();
    let mut holder = Holder::start(&fixture.settings, &[Call::Exclusive]).await;
    holder.kill();
    let (journal, moved) = (holder.journal(fixture.takeover_dir()), fixture.path("moved"));
    fs::rename(&journal, &moved).unwrap();
    symlink(&moved, &journal).unwrap();
    fixture.settings.assert_busy(Call::Exclusive).await;
    fs::remove_file(&journal).unwrap();
    mknodat(CWD, &journal, FileType::Fifo, Mode::RUSR | Mode::WUSR, 0).unwrap();
    fixture.settings.assert_busy(Call::Exclusive).await;
    fs::rename(&moved, &journal).unwrap();
    assert!(fixture.settings.acquire_if_free(Call::Exclusive).await.is_some());
}

#[tokio::test]
async fn a_process_that_exits_without_locks_leaves_no_journal() {
    let fixture = Fixture::sqlite();
    let mut holder = Holder::start_with(&fixture.settings, &[Call::Exclusive], Action::ReleaseAndExit).await;
    assert!(holder.process.0.wait().unwrap().success());
    assert!(fixture.takeover_dir().is_dir());
    assert!(journals_of(fixture.takeover_dir(), holder.pid()).is_empty());
}

#[tokio::test]
async fn stale_journals_are_removed_and_other_files_stay() {
    let fixture = Fixture::sqlite();
    let mut holder = Holder::start_with(&fixture.settings, &[Call::Exclusive], Action::Release).await;
    holder.kill();
    assert!(holder.journal(fixture.takeover_dir()).exists());
    let (file, directory) = (fixture.takeover_dir().join("notes"), fixture.takeover_dir().join("empty"));
    fs::write(&file, "").unwrap();
    fs::create_dir(&directory).unwrap();
    wait_until(async || {
        fixture.settings.acquire(Call::OtherKey).await.release().await.unwrap();
        journals_of(fixture.takeover_dir(), holder.pid()).is_empty()
    })
    .await;
    assert!(file.exists() && directory.exists());
}

#[tokio::test]
async fn a_dead_holder_is_found_among_a_thousand_journals() {
    let fixture = Fixture::sqlite();
    let mut holder = Holder::start(&fixture.settings, &[Call::OtherKey]).await;
    let mut permit_holder = Holder::start(&fixture.settings, &[Call::Permit]).await;
    let _permit = fixture.settings.acquire(Call::Permit).await;
    let journal = holder.journal(fixture.takeover_dir());
    // Linux has no process IDs this large.
    for pid in 5_000_000..5_001_000 {
        let directory = process_dir(fixture.takeover_dir(), pid);
        DirBuilder::new().mode(0o700).create(&directory).unwrap();
        fs::copy(&journal, directory.join(journal.file_name().unwrap())).unwrap();
    }
    holder.kill();
    permit_holder.kill();
    assert!(fixture.settings.acquire_if_free(Call::OtherKey).await.is_some());
    fixture.settings.acquire(Call::Permit).await.release().await.unwrap();
}
