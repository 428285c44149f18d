//! Other clients' spellings of URL schemes.

use std::borrow::Cow;

/// Replaces a scheme such as `jdbc:postgresql:`, `mysql+pymysql:` or `zk:` with the store's own.
///
/// `sqlite+aiosqlite:` and `file:` are left alone: the ORMs that use them resolve their paths differently.
pub(crate) fn resolve_scheme_alias(url: &str) -> Cow<'_, str> {
    let inner = url.split_once(':').filter(|(scheme, _)| scheme.eq_ignore_ascii_case("jdbc"));
    let Some((scheme, rest)) = inner.map_or(url, |(_, inner)| inner).split_once(':') else {
        return url.into();
    };

    let scheme = scheme.to_ascii_lowercase();
    let (family, driver) = scheme.split_once('+').unwrap_or((&scheme, ""));
    let own = match (family, driver) {
        ("sqlite" | "sqlite3", "") => "sqlite",
        _ if !rest.starts_with("//") => return url.into(),
        ("pgsql" | "postgis", "") => "postgres",
        // Accept only suffixes that name a known client library. Another suffix, such as `+ssl`, `+ssh` or `+srv`,
        // changes how to connect.
        (
            "postgres" | "postgresql",
            "" | "aiopg" | "asyncpg" | "pg8000" | "psycopg" | "psycopg2" | "psycopg_async",
        )
        | (
            "mysql" | "mariadb",
            "" | "aiomysql" | "asyncmy" | "mariadbconnector" | "mysqlconnector" | "mysqldb" | "pymysql",
        ) => family,
        ("mysql2" | "trilogy", "") => "mysql",
        ("zk", "") => "zookeeper",
        _ => return url.into(),
    };

    format!("{own}:{rest}").into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unambiguous_spellings_are_replaced() {
        for (url, normalized) in [
            ("JDBC:postgresql://h/App?ssl=true", "postgresql://h/App?ssl=true"),
            ("postgresql+asyncpg://u:p@h/app", "postgresql://u:p@h/app"),
            ("mysql2://h/app", "mysql://h/app"),
            ("jdbc:sqlite:locks.db", "sqlite:locks.db"),
            ("zk://a,b/locks", "zookeeper://a,b/locks"),
        ] {
            assert_eq!(resolve_scheme_alias(url), normalized);
        }
        for url in [
            "", "jdbc:", "zk:2181", "mysql+ssl://h", "jdbc:mysql:loadbalance://a,b",
            "sqlite+aiosqlite:///a.db", "redis+cluster://h",
        ] {
            assert_eq!(resolve_scheme_alias(url), url);
        }
    }
}
