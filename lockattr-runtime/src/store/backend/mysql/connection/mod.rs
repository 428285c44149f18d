//! Sets up MySQL connections and sends statements on them.

mod marker;

use sqlx::Row as _;
use sqlx::error::DatabaseError;
use sqlx::mysql::{MySql, MySqlConnectOptions, MySqlSslMode};

use super::error::{
    self, OPTION_PREVENTS_STATEMENT, UNKNOWN_VARIABLE, error_number, had_no_effect, is_permission_denied,
    is_read_only,
};
use super::queries;
use crate::rt::future::BoxFuture;
use crate::store::support::sql::{SqlDriver, TableName};
use crate::store::support::tls::PemContents;

impl SqlDriver for MySql {
    type BackendState = super::MySqlState;
    type Request = String;
    type SessionState = ();

    const PRODUCT_NAME: &'static str = "MySQL";
    const SCHEMA_WORD: &'static str = "database";
    const TLS_FEATURE: &'static str = "mysql-tls";
    const CERTIFICATE_NAME_ADVICE: &'static str = "add `tls-sni-servername=` with the certificate's name";
    const URL_PARAMETERS: &'static str = "`lockattr_table=`, `lockattr_connections=`, `lockattr_migrate=`, `lockattr_grace=` and `lockattr_password_file=`";
    const IS_WRITABLE_QUERY: Option<&'static str> = None;
    const SESSION_SETUP: Option<&'static str> = Some(queries::SESSION_SETUP);
    const ROUTE_TO_PRIMARY: Option<&'static str> = Some(queries::ROUTE_TO_PRIMARY);
    // When several sessions commit as a group, only the first shows that it waits for a replica. So the others count as
    // stuck only if such a session exists; otherwise their commits are just slow.
    const STUCK_COMMITS_QUERY: &'static str = "\
        select 1 from information_schema.processlist where command = 'Query' and time >= 5 \
        and (state like '%semi-sync%' or state like '%commit') and (info like '%lock_key%' or info like 'commit%') \
        and exists (select 1 from information_schema.processlist \
        where state like 'Waiting for semi-sync ACK%' and time >= 5 and info is not null)";

    fn fetch(
        connection: &mut Self::Connection,
        statements: String,
    ) -> BoxFuture<'_, Result<Vec<Self::Row>, sqlx::Error>> {
        sqlx::Executor::fetch_all(connection, sqlx::raw_sql(sqlx::AssertSqlSafe(statements)))
    }

    fn send<'a>(
        connection: &'a mut Self::Connection,
        (): &'a mut (),
        request: String,
    ) -> BoxFuture<'a, Result<Vec<Self::Row>, sqlx::Error>> {
        Self::fetch(connection, request)
    }

    fn read_schema<'a>(
        connection: &'a mut Self::Connection,
        _: &'a TableName,
    ) -> BoxFuture<'a, Result<String, sqlx::Error>> {
        Box::pin(async move {
            let query = format!("{}select cast(coalesce(database(), '') as char)", queries::ROUTE_TO_PRIMARY);
            Self::fetch(connection, query).await?.last().ok_or(sqlx::Error::RowNotFound)?.try_get(0)
        })
    }

    /// The server skips the statements after one that fails.
    fn with_guard(request: String, guard: &str) -> String {
        format!("{}{guard}; {request}", queries::ROUTE_TO_PRIMARY)
    }

    fn host_to_resolve(options: &MySqlConnectOptions) -> Option<&str> {
        options.get_socket().is_none().then(|| options.get_host())
    }

    fn with_ip(options: &MySqlConnectOptions, ip: std::net::IpAddr) -> Option<MySqlConnectOptions> {
        (!matches!(options.get_ssl_mode(), MySqlSslMode::VerifyIdentity))
            .then(|| options.clone().host(&ip.to_string()))
    }

    fn address(options: &MySqlConnectOptions) -> String {
        match options.get_socket() {
            Some(socket) => socket.display().to_string(),
            None => format!("{}:{}", options.get_host(), options.get_port()),
        }
    }

    fn server_specific_connect_error_message(error: &sqlx::Error) -> Option<String> {
        error::connect_error_message(error)
    }

    fn is_permanent_login_error(error: &dyn DatabaseError) -> bool {
        // Access denied, an unknown database, a blocked host, an expired or locked account, or TLS required.
        let number = error_number(error);
        matches!(number, 1044 | 1045 | 1698 | 1251 | 1049 | 1129 | 1130 | 1820 | 1862 | 3118 | 4151 | 3159)
            || error::proxy_message(number).is_some()
    }

    fn is_connection_limit(error: &dyn DatabaseError) -> bool {
        matches!(error_number(error), 1040 | 1203 | 1226)
    }

    fn is_harmless_setup_error(error: &dyn DatabaseError) -> bool {
        matches!(error_number(error), OPTION_PREVENTS_STATEMENT | UNKNOWN_VARIABLE)
    }

    fn skips_hostname_check(options: &MySqlConnectOptions) -> bool {
        matches!(options.get_ssl_mode(), MySqlSslMode::VerifyCa)
    }

    fn with_hostname_check(options: MySqlConnectOptions) -> MySqlConnectOptions {
        options.ssl_mode(MySqlSslMode::VerifyIdentity)
    }

    fn anonymized(options: &MySqlConnectOptions) -> MySqlConnectOptions {
        options.clone().host("host").username("user")
    }

    fn with_pem(mut options: MySqlConnectOptions, pem: &PemContents) -> MySqlConnectOptions {
        if let Some(ca) = &pem.ca {
            options = options.ssl_ca_from_pem(ca.clone());
        }
        match &pem.identity {
            Some((cert, key)) => options.ssl_client_cert_from_pem(cert).ssl_client_key_from_pem(key),
            None => options,
        }
    }

    fn override_driver_options(options: MySqlConnectOptions) -> MySqlConnectOptions {
        options
    }

    fn user(options: &MySqlConnectOptions) -> &str {
        options.get_username()
    }

    fn is_denied(error: &dyn DatabaseError) -> bool {
        is_permission_denied(error_number(error))
    }

    fn with_credentials(
        options: MySqlConnectOptions,
        user: Option<&str>,
        password: &str,
    ) -> MySqlConnectOptions {
        let options = options.password(password);
        if let Some(user) = user { options.username(user) } else { options }
    }

    fn should_close_connection(error: &dyn DatabaseError) -> bool {
        let number = error_number(error);
        // Reconnect in three cases. If the server is read-only, another may be the primary by now. If access was
        // denied, a newly granted privilege may apply only to new sessions. And an unrecognised error may have ended
        // the session.
        is_read_only(number) || is_permission_denied(number) || !had_no_effect(number)
    }
}
