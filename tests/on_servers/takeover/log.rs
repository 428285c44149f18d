//! What a process logs about takeovers.

use std::fmt::{self, Write as _};
use std::fs::{self, File};
use std::io::Write as _;
use std::path::Path;

use data_encoding::HEXLOWER;
use tracing::field::Field;
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Level, Metadata, Subscriber};

use super::fixture::{Call, Fixture, journals_of, wait_until};
use super::holder::Holder;

/// Writes lockattr's events from `INFO` upwards to a file, one per line, starting with the level.
pub(super) struct FileLogger(File);

impl FileLogger {
    pub(super) fn create(path: &Path) -> Self {
        Self(File::create(path).unwrap())
    }
}

impl Subscriber for FileLogger {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        *metadata.level() <= Level::INFO && metadata.target().starts_with("lockattr")
    }

    fn event(&self, event: &Event<'_>) {
        let mut line = event.metadata().level().to_string();
        event
            .record(&mut |field: &Field, value: &dyn fmt::Debug| write!(line, " {field}={value:?}").unwrap());
        line.push('\n');
        (&self.0).write_all(line.as_bytes()).unwrap();
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}
    fn record_follows_from(&self, _: &Id, _: &Id) {}
    fn enter(&self, _: &Id) {}
    fn exit(&self, _: &Id) {}
}

#[tokio::test]
async fn a_takeover_is_logged_once_and_without_owners() {
    let fixture = Fixture::sqlite();
    let calls = [Call::Exclusive, Call::OtherKey];
    let mut first = Holder::start(&fixture.settings, &calls).await;
    let journal = fs::read(first.journal(fixture.takeover_dir())).unwrap();
    first.kill();
    let second = Holder::start(&fixture.settings, &calls).await;
    wait_until(async || journals_of(fixture.takeover_dir(), first.pid()).is_empty()).await;
    let log = second.read("log").await;
    assert_eq!(log.matches("dead process").count(), 1, "{log}");
    // An owner is a UUID, somewhere in the journal.
    let digits = log.replace('-', "");
    assert!(journal.windows(16).all(|bytes| !digits.contains(&HEXLOWER.encode(bytes))), "{log}");
}

#[tokio::test]
async fn an_unusable_directory_is_warned_of_once_and_leases_expire() {
    let fixture = Fixture::sqlite();
    // Unlike missing permissions, this also stops root.
    fs::write(fixture.path("file"), "").unwrap();
    let settings = fixture.settings.with_directory(&fixture.path("file/unusable"));
    let mut holder = Holder::start(&settings, &[Call::OtherKey, Call::ShortLease]).await;
    let log = holder.read("log").await;
    let warnings = log.lines().filter(|line| line.starts_with("WARN") && line.contains("file/unusable"));
    assert_eq!(warnings.count(), 1, "{log}");
    holder.kill();
    settings.assert_busy(Call::OtherKey).await;
    settings.acquire(Call::Exclusive).await.release().await.unwrap();
}
