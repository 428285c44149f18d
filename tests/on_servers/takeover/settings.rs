//! The ways to turn takeover on and off.

use std::os::unix::fs::symlink;
use std::path::PathBuf;

use super::fixture::{Call, Fixture, Settings, journals_of};
use super::holder::{Action, Holder};

const SQLITE_DIR: &str = "locks.db-takeover";

/// Asserts that a process with these settings keeps its journal in `directory`, and takes over after a restart.
async fn assert_enabled(fixture: &Fixture, settings: &Settings, directory: &str) {
    for _ in 0..2 {
        let mut holder = Holder::start(settings, &[Call::Exclusive]).await;
        assert_eq!(journals_of(&fixture.path(directory), holder.pid()).len(), 1);
        holder.kill();
    }
}

/// Settings that name a different directory in each of the three ways.
fn all_settings(fixture: &Fixture) -> Settings {
    Settings {
        directory: Some(fixture.path("method")),
        variable: Some(fixture.path("variable")),
        has_sqlite_option: true,
        ..fixture.settings.clone()
    }
}

fn created_directories(fixture: &Fixture) -> Vec<&'static str> {
    ["method", "variable", SQLITE_DIR].into_iter().filter(|name| fixture.path(name).exists()).collect()
}

#[tokio::test]
async fn it_is_off_by_default() {
    let fixture = Fixture::sqlite();
    let settings = fixture.settings.without_directory();
    Holder::start(&settings, &[Call::Exclusive]).await.kill();
    settings.assert_busy(Call::Exclusive).await;
    assert!(settings.connect().await.share_takeover_lock().unwrap().is_none());
    assert!(created_directories(&fixture).is_empty());
}

#[tokio::test]
async fn the_method_overrides_the_variable() {
    let fixture = Fixture::sqlite();
    assert_enabled(&fixture, &all_settings(&fixture), "method").await;
    assert_eq!(created_directories(&fixture), ["method"]);
}

#[tokio::test]
async fn the_variable_overrides_the_sqlite_option() {
    let fixture = Fixture::sqlite();
    assert_enabled(&fixture, &all_settings(&fixture).without_directory(), "variable").await;
    assert_eq!(created_directories(&fixture), ["variable"]);
}

#[tokio::test]
async fn the_variable_alone_enables_it() {
    let fixture = Fixture::sqlite();
    let settings = Settings { directory: None, has_sqlite_option: false, ..all_settings(&fixture) };
    assert_enabled(&fixture, &settings, "variable").await;
}

#[tokio::test]
async fn the_sqlite_option_applies_if_the_variable_is_empty() {
    let fixture = Fixture::sqlite();
    let settings = Settings { directory: None, variable: Some(PathBuf::new()), ..all_settings(&fixture) };
    assert_enabled(&fixture, &settings, SQLITE_DIR).await;
}

#[tokio::test]
async fn the_url_parameter_uses_the_directory_beside_the_real_database() {
    let fixture = Fixture::sqlite();
    let with_parameter = |name: &str| Settings {
        url: format!("sqlite:{}?takeover=true", fixture.path(name).display()),
        ..fixture.settings.without_directory()
    };
    assert_enabled(&fixture, &with_parameter("locks.db"), SQLITE_DIR).await;
    symlink(fixture.path("locks.db"), fixture.path("link.db")).unwrap();
    assert_enabled(&fixture, &with_parameter("link.db"), SQLITE_DIR).await;
}

#[tokio::test]
async fn another_path_to_the_database_takes_over() {
    let fixture = Fixture::sqlite();
    symlink(fixture.path("locks.db"), fixture.path("link.db")).unwrap();
    std::fs::create_dir(fixture.path("child")).unwrap();
    for name in ["link.db", "child/../locks.db"] {
        Holder::start(&fixture.settings, &[Call::Exclusive]).await.kill();
        let url = format!("sqlite:{}", fixture.path(name).display());
        let settings = Settings { url, ..fixture.settings.clone() };
        settings.acquire(Call::Exclusive).await.release().await.unwrap();
    }
}

#[tokio::test]
async fn a_postgres_store_that_has_not_checked_its_table_takes_over() {
    let Fixture { settings, .. } = &Fixture::postgres();
    Holder::start(settings, &[Call::Exclusive]).await.kill();
    let options = crate::stores::postgres::server::shared_url().parse().unwrap();
    let store = lockattr::store::PostgresOptions::new().table("takeover").unwrap().open(options);
    let locker = settings.apply(lockattr::Locker::new(store));
    let request = Call::Exclusive.request(&locker).wait(lockattr::Wait::Forever);
    super::fixture::before_expiry(request.acquire()).await.unwrap().release().await.unwrap();
}

#[tokio::test]
async fn without_takeover_overrides_everything() {
    let fixture = Fixture::sqlite();
    let disabled = Settings { is_disabled: true, ..all_settings(&fixture) };
    Holder::start(&disabled, &[Call::OtherKey]).await.kill();
    assert!(created_directories(&fixture).is_empty());

    Holder::start(&all_settings(&fixture), &[Call::Exclusive]).await.kill();
    disabled.assert_busy(Call::Exclusive).await;
}

#[tokio::test]
async fn the_memory_store_ignores_the_variable() {
    let fixture = Fixture::sqlite();
    let settings = Settings {
        url: "memory:".to_owned(),
        variable: Some(fixture.path("variable")),
        ..fixture.settings.without_directory()
    };
    let _holder = Holder::start(&settings, &[Call::Exclusive]).await;
    assert!(created_directories(&fixture).is_empty());
}

#[tokio::test]
async fn a_lazy_locker_can_share_its_lock_before_it_connects() {
    let fixture = Fixture::sqlite();
    let url = format!("{}?takeover=true", fixture.settings.url);
    for settings in [Settings { url, ..fixture.settings.without_directory() }, fixture.settings.clone()] {
        for _ in 0..2 {
            Holder::start_with(&settings, &[Call::Exclusive], Action::ShareBeforeConnecting).await.kill();
        }
        settings.acquire_if_free(Call::Exclusive).await.unwrap().release().await.unwrap();
    }
}

#[tokio::test]
async fn a_lazy_locker_follows_a_link_to_a_database_that_it_creates() {
    let fixture = Fixture::sqlite();
    symlink(fixture.path("new.db"), fixture.path("link.db")).unwrap();
    let url = format!("sqlite:{}?takeover=true", fixture.path("link.db").display());
    let _guard = lockattr::Locker::connect_lazy(&url).unwrap().lock("k").acquire().await.unwrap();
    assert_eq!(journals_of(&fixture.path("new.db-takeover"), std::process::id()).len(), 1);
}

#[tokio::test]
async fn sharing_early_follows_a_link_to_a_new_database() {
    let fixture = Fixture::sqlite();
    symlink("new.db", fixture.path("link.db")).unwrap();
    let url = format!("sqlite:{}?takeover=true", fixture.path("link.db").display());
    let settings = Settings { url, ..fixture.settings.without_directory() };
    Holder::start_with(&settings, &[Call::Exclusive], Action::ShareBeforeConnecting).await.kill();
    settings.acquire_if_free(Call::Exclusive).await.unwrap().release().await.unwrap();
}

#[tokio::test]
async fn sharing_early_does_not_create_the_directory_of_the_database() {
    let fixture = Fixture::sqlite();
    let url = format!("sqlite:{}?takeover=true", fixture.path("typo/locks.db").display());
    let locker = lockattr::Locker::connect_lazy(&url).unwrap();
    assert!(locker.share_takeover_lock().unwrap().is_none());
    assert!(locker.lock("k").acquire().await.is_err());
    assert!(!fixture.path("typo").exists());
}
