//! The manual shows the tables that the stores create.

use lockattr::store::{MySqlOptions, PostgresOptions};

#[test]
fn the_ddl_in_the_manual_matches_the_stores() {
    for (page, ddl) in [
        (include_str!("../../docs/reference/stores/mysql.md"), MySqlOptions::new().ddl()),
        (include_str!("../../docs/reference/stores/postgres.md"), PostgresOptions::new().ddl()),
    ] {
        assert!(page.contains(&format!("```sql\n{ddl};\n```")), "its page lacks this:\n{ddl}");
    }
}
