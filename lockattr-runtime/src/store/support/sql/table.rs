//! The name of the table.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// The table's name, unless the options set another.
const DEFAULT_NAME: &str = "lockattr_lock";
/// PostgreSQL's maximum identifier length. MySQL allows one character more.
const MAX_NAME_LEN: usize = 63;

/// A table's name, with and without quotes.
#[derive(Clone, Debug)]
pub(crate) struct TableName {
    quoted: Box<str>,
    unquoted: Box<str>,
    /// Whether an error has already included the `create table` statement.
    is_ddl_shown: Arc<AtomicBool>,
    /// Whether the store was configured to create the table.
    is_migration_requested: Arc<AtomicBool>,
}

impl TableName {
    /// The table's columns that hold a time, as a SQL list.
    pub(crate) const TIME_COLUMNS: &str = "('expires_at', 'granted_at', 'window_until', 'idle_since')";

    /// Validates `name`, which may have a `schema.` or `database.` prefix.
    pub(crate) fn new(name: &str, quote: char) -> Result<Self, String> {
        let parts: Vec<_> = name.split('.').collect();
        if parts.len() > 2 || !parts.iter().all(|part| is_identifier(part)) {
            return Err(format!(
                "invalid table name; use at most {MAX_NAME_LEN} letters, digits and underscores, not starting \
                 with a digit, and optionally a schema, as in `locks.{DEFAULT_NAME}`"
            ));
        }
        let quoted: Vec<_> = parts.iter().map(|part| format!("{quote}{part}{quote}")).collect();
        Ok(Self {
            quoted: quoted.join(".").into(),
            unquoted: name.into(),
            is_ddl_shown: Arc::default(),
            is_migration_requested: Arc::default(),
        })
    }

    pub(crate) fn default(quote: char) -> Self {
        Self {
            quoted: format!("{quote}{DEFAULT_NAME}{quote}").into(),
            unquoted: DEFAULT_NAME.into(),
            is_ddl_shown: Arc::default(),
            is_migration_requested: Arc::default(),
        }
    }

    /// The name for use in SQL.
    pub(crate) fn quoted(&self) -> &str {
        &self.quoted
    }

    pub(crate) fn mark_migration_requested(&self) {
        self.is_migration_requested.store(true, Ordering::Relaxed);
    }

    /// Whether this store has requested no migration, so that one would create a missing table.
    pub(crate) fn is_unmigrated(&self) -> bool {
        !self.is_migration_requested.load(Ordering::Relaxed)
    }

    /// The advice that ends an error about a missing table. Only the first such error includes the `create table`
    /// statement.
    pub(crate) fn missing_table_advice(&self, store: &str, ddl: impl FnOnce(&Self) -> String) -> String {
        let advice = if self.is_unmigrated() {
            format!("create it with `{store}::migrate` or `lockattr_migrate=true` in the URL")
        } else if self.unquoted.contains('.') {
            "restart to create it again".to_owned()
        } else {
            "if a migration tool has dropped it, set `lockattr_table=SCHEMA.TABLE` to keep it apart; restart to \
             create it"
                .to_owned()
        };
        if self.is_ddl_shown.swap(true, Ordering::Relaxed) {
            advice
        } else {
            format!("{advice}, or run:\n{}", ddl(self))
        }
    }

    /// The advice that ends an error about a user who may not create the table. It includes a `grant`, since the table
    /// may exist without this user having any privileges on it.
    pub(crate) fn create_denied_advice(&self, ddl: impl FnOnce(&Self) -> String) -> String {
        let name = &self.unquoted;
        let privileges = "select, insert, update, delete";
        format!(
            "have an administrator run `grant {privileges} on {name}` for this user, after creating the table:\n{}",
            ddl(self)
        )
    }

    /// Makes the next error about a missing table include the `create table` statement again. Called before an explicit
    /// check of the table, whose error the user will read.
    pub(crate) fn include_ddl_in_next_error(&self) {
        self.is_ddl_shown.store(false, Ordering::Relaxed);
    }

    pub(crate) fn missing_key_message(&self) -> String {
        format!(
            "`{}` lacks its primary key on `lock_key`, so calls can fail; wait if a restore is running, or else remove \
             any duplicate rows and any other primary key, and run: alter table {} add primary key (lock_key)",
            self.unquoted, self.quoted
        )
    }

    /// The name for use in messages.
    pub(crate) fn unquoted(&self) -> &str {
        &self.unquoted
    }
}

fn is_identifier(part: &str) -> bool {
    let begins = |c: char| c.is_ascii_alphabetic() || c == '_';
    part.len() <= MAX_NAME_LEN
        && part.starts_with(begins)
        && part.chars().all(|c| begins(c) || c.is_ascii_digit())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_table_suggests_only_options_that_are_not_set() {
        for (name, is_migrated, suggested) in [
            ("locks", false, &["lockattr_migrate"][..]),
            ("locks", true, &["lockattr_table"]),
            ("app.locks", false, &["lockattr_migrate"]),
            ("app.locks", true, &[]),
        ] {
            let table = TableName::new(name, '"').unwrap();
            if is_migrated {
                table.mark_migration_requested();
            }
            let remedy = table.missing_table_advice("PostgresStore", |_| String::new());
            for option in ["lockattr_migrate", "lockattr_table"] {
                assert_eq!(remedy.contains(option), suggested.contains(&option), "{remedy}");
            }
        }
    }

    #[test]
    fn valid_names_are_quoted_and_invalid_ones_rejected() {
        assert_eq!(TableName::new("locks.Job_2", '"').unwrap().quoted(), "\"locks\".\"Job_2\"");
        assert_eq!(TableName::default('`').quoted(), "`lockattr_lock`");
        let long = "x".repeat(MAX_NAME_LEN + 1);
        for name in ["", ".", "a.", ".a", "a.b.c", "2a", "a b", "a\"b", "a`b", "a;b", "é", &long] {
            assert!(TableName::new(name, '"').is_err(), "{name}");
        }
    }
}
