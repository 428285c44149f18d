//! Loads the credentials that rotate, from a token file or an `exec` plugin.
//!
//! The driver could load them too, but it would tie them to one connection pool, and make requests wait during a
//! refresh.

use std::process::{Command, Stdio};

use data_encoding::BASE64;
use http::HeaderValue;
use k8s_openapi::jiff::Timestamp;
use k8s_openapi::serde_json::{Value, json};
use kube_client::Config;
use kube_client::config::{AuthInfo, ExecConfig, ExecInteractiveMode};

use crate::error::StoreError;
use crate::store::backend::kubernetes::url::yaml;

/// How many seconds before their expiry credentials are refreshed.
const REFRESH_MARGIN_SECS: i64 = 60;
/// For how many seconds the contents of a token file are used.
const TOKEN_FILE_TTL_SECS: i64 = 60 + REFRESH_MARGIN_SECS;

#[derive(Default)]
pub(super) struct Credentials {
    pub(super) authorization: Option<HeaderValue>,
    /// A client certificate and its key, in PEM.
    pub(super) client_cert_and_key: Option<(String, String)>,
    /// When the credentials expire, in Unix seconds; `None` if they never do.
    expires_at_unix_secs: Option<i64>,
}

impl Credentials {
    /// Loads the credentials of `user` from its token file or plugin, and blocks the thread to do so. `entry` names the
    /// user in error messages.
    pub(super) fn load(user: &AuthInfo, entry: &str, previous: Option<&Self>) -> Result<Self, StoreError> {
        let has_password = user.username.is_some() && user.password.is_some();
        if has_password || user.token.is_some() || user.auth_provider.is_some() {
            // A password, inline token or auth provider takes precedence over a token file or plugin. The driver sends
            // those itself, so there is nothing to load.
            return Ok(Self::default());
        }
        match (&user.token_file, &user.exec) {
            (Some(path), _) => Self::from_token_file_or_previous(path, entry, previous),
            (None, Some(exec)) => Self::from_plugin(exec, entry),
            (None, None) => Ok(Self::default()),
        }
    }

    fn from_token_file_or_previous(
        path: &str,
        entry: &str,
        previous: Option<&Self>,
    ) -> Result<Self, StoreError> {
        let authorization = match (std::fs::read_to_string(path).map(|token| bearer_header(&token)), previous)
        {
            // Keep the previous token if the file is empty or unreadable: it is being rewritten, or was removed after
            // startup to limit the token's exposure.
            (Ok(None) | Err(_), Some(previous)) => previous.authorization.clone(),
            (Ok(authorization), _) => authorization,
            (Err(error), None) => {
                let text = format!("{entry}: cannot read the token file: {error}");
                return Err(StoreError::refused(text).not_retryable());
            }
        };
        Ok(Self {
            authorization,
            client_cert_and_key: None,
            expires_at_unix_secs: Some(unix_seconds_now() + TOKEN_FILE_TTL_SECS),
        })
    }

    /// Runs the `exec` credential plugin and parses its output. Errors never quote the plugin's arguments or output,
    /// which may be secret.
    fn from_plugin(exec: &ExecConfig, entry: &str) -> Result<Self, StoreError> {
        let failure =
            |problem: String| StoreError::refused(format!("{entry}: the credential plugin {problem}"));
        let program =
            exec.command.as_ref().ok_or_else(|| failure("has no `command`".into()).not_retryable())?;
        let output = plugin_command(program, exec).output();
        // Show only the first word in errors, because secret arguments may have been put into `command` by mistake.
        let name = program.split_whitespace().next().unwrap_or_default();
        let output =
            output.map_err(|error| failure(format!("`{name}` cannot be run: {error}")).not_retryable())?;
        if !output.status.success() {
            return Err(failure(format!("failed ({}); run `kubectl` to see why", output.status)));
        }
        Self::parse_plugin_output(&output.stdout)
            .ok_or_else(|| failure("did not print a valid ExecCredential".into()))
    }

    fn parse_plugin_output(output: &[u8]) -> Option<Self> {
        let output: Value = serde_saphyr::from_slice_with_options(output, yaml::options()).ok()?;
        let status = output["status"].as_object()?;
        let field = |name: &str| status.get(name)?.as_str().filter(|text| !text.is_empty());
        let pem = |name: &str| field(name).map(str::to_owned);
        let expires = field("expirationTimestamp").map(str::parse::<Timestamp>).transpose().ok()?;
        let authorization = field("token").and_then(bearer_header);
        let identity = pem("clientCertificateData").zip(pem("clientKeyData"));
        // Reject output with neither a token nor a certificate. Requests would become anonymous permanently, since the
        // server does not send anonymous requests the 401 that triggers a reload.
        let is_usable = authorization.is_some() || identity.is_some();
        is_usable.then(|| Self {
            authorization,
            client_cert_and_key: identity,
            expires_at_unix_secs: expires.map(Timestamp::as_second),
        })
    }

    pub(super) fn expires_soon(&self) -> bool {
        self.expires_at_unix_secs.is_some_and(|expires| expires <= unix_seconds_now() + REFRESH_MARGIN_SECS)
    }

    pub(super) fn is_expired(&self) -> bool {
        self.expires_at_unix_secs.is_some_and(|expires| expires <= unix_seconds_now())
    }

    /// Returns `config` with our client certificate, if there is one, and without the token file and plugin, so that
    /// the driver does not load those itself.
    pub(super) fn replace_credential_sources_in_config(&self, mut config: Config) -> Config {
        let user = &mut config.auth_info;
        (user.token_file, user.exec) = (None, None);
        if let Some((certificate, key)) = &self.client_cert_and_key {
            user.client_certificate_data = Some(BASE64.encode(certificate.as_bytes()));
            user.client_key_data = Some(BASE64.encode(key.as_bytes()).into());
        }
        config
    }
}

fn plugin_command(program: &str, exec: &ExecConfig) -> Command {
    let is_interactive = exec.interactive_mode != Some(ExecInteractiveMode::Never);
    let mut spec = json!({ "interactive": is_interactive });
    if let Some(cluster) = &exec.cluster {
        spec["cluster"] = json!(cluster);
    }
    let request = json!({ "apiVersion": exec.api_version, "kind": "ExecCredential", "spec": spec });
    let variables = exec.env.iter().flatten().filter_map(|entry| entry.get("name").zip(entry.get("value")));
    let mut command = Command::new(program);
    command.args(exec.args.iter().flatten()).envs(variables).env("KUBERNETES_EXEC_INFO", request.to_string());
    if is_interactive {
        command.stdin(Stdio::inherit()).stderr(Stdio::inherit());
    }
    command
}

/// Builds the `Authorization` header value for `token`. Returns `None` if the token is blank.
fn bearer_header(token: &str) -> Option<HeaderValue> {
    let token = Some(token.trim().replace(char::is_control, "")).filter(|token| !token.is_empty())?;
    let mut header = HeaderValue::try_from(format!("Bearer {token}")).ok()?;
    header.set_sensitive(true);
    Some(header)
}

fn unix_seconds_now() -> i64 {
    Timestamp::now().as_second()
}
