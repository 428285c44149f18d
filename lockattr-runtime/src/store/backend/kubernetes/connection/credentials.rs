//! Loads the credentials that rotate, from a token file or an `exec` plugin.
//!
//! The driver would tie them to one connection pool, and make requests wait while it refreshes them.

use std::process::{Command, Stdio};

use data_encoding::BASE64;
use http::HeaderValue;
use k8s_openapi::jiff::Timestamp;
use k8s_openapi::serde_json::{Value, json};
use kube_client::Config;
use kube_client::config::{AuthInfo, ExecConfig, ExecInteractiveMode};

use crate::error::StoreError;

/// How many seconds before their expiry credentials are refreshed.
const REFRESH_MARGIN_SECS: i64 = 60;
/// For how many seconds the contents of a token file are used.
const TOKEN_FILE_TTL_SECS: i64 = 60 + REFRESH_MARGIN_SECS;

#[derive(Default)]
pub(super) struct Credentials {
    pub(super) authorization: Option<HeaderValue>,
    /// A client certificate and its key, in PEM.
    pub(super) identity: Option<(String, String)>,
    /// In Unix seconds.
    expires: Option<i64>,
}

impl Credentials {
    /// Blocks. `entry` names the user in errors.
    pub(super) fn load(user: &AuthInfo, entry: &str, previous: Option<&Self>) -> Result<Self, StoreError> {
        let has_password = user.username.is_some() && user.password.is_some();
        if has_password || user.token.is_some() || user.auth_provider.is_some() {
            // These take precedence, and the driver sends them.
            return Ok(Self::default());
        }
        match (&user.token_file, &user.exec) {
            (Some(path), _) => Self::from_file(path, entry, previous),
            (None, Some(exec)) => Self::from_plugin(exec, entry),
            (None, None) => Ok(Self::default()),
        }
    }

    fn from_file(path: &str, entry: &str, previous: Option<&Self>) -> Result<Self, StoreError> {
        let authorization = match (std::fs::read_to_string(path).map(|token| bearer_header(&token)), previous)
        {
            // The file is being rewritten, or was removed after the start to limit its exposure.
            (Ok(None) | Err(_), Some(previous)) => previous.authorization.clone(),
            (Ok(authorization), _) => authorization,
            (Err(error), None) => {
                let text = format!("{entry}: cannot read the token file: {error}");
                return Err(StoreError::refused(text).not_retryable());
            }
        };
        Ok(Self { authorization, identity: None, expires: Some(unix_seconds_now() + TOKEN_FILE_TTL_SECS) })
    }

    /// No error quotes the plugin's arguments or output, which may be secret.
    fn from_plugin(exec: &ExecConfig, entry: &str) -> Result<Self, StoreError> {
        let failure =
            |problem: String| StoreError::refused(format!("{entry}: the credential plugin {problem}"));
        let program =
            exec.command.as_ref().ok_or_else(|| failure("has no `command`".into()).not_retryable())?;
        let output = plugin_command(program, exec).output();
        // Arguments may have been put into `command` by mistake.
        let name = program.split_whitespace().next().unwrap_or_default();
        let output =
            output.map_err(|error| failure(format!("`{name}` cannot be run: {error}")).not_retryable())?;
        if !output.status.success() {
            return Err(failure(format!("failed ({}); run `kubectl` to see why", output.status)));
        }
        Self::parse(&output.stdout).ok_or_else(|| failure("did not print a valid ExecCredential".into()))
    }

    fn parse(output: &[u8]) -> Option<Self> {
        let output: Value = serde_saphyr::from_slice(output).ok()?;
        let status = output["status"].as_object()?;
        let field = |name: &str| status.get(name)?.as_str().filter(|text| !text.is_empty());
        let pem = |name: &str| field(name).map(str::to_owned);
        let expires = field("expirationTimestamp").map(str::parse::<Timestamp>).transpose().ok()?;
        let authorization = field("token").and_then(bearer_header);
        let identity = pem("clientCertificateData").zip(pem("clientKeyData"));
        // Empty credentials would replace valid ones for good: anonymous requests get no 401 that reloads them.
        let is_usable = authorization.is_some() || identity.is_some();
        is_usable.then(|| Self { authorization, identity, expires: expires.map(Timestamp::as_second) })
    }

    pub(super) fn is_expiring(&self) -> bool {
        self.expires.is_some_and(|expires| expires <= unix_seconds_now() + REFRESH_MARGIN_SECS)
    }

    pub(super) fn is_expired(&self) -> bool {
        self.expires.is_some_and(|expires| expires <= unix_seconds_now())
    }

    /// The configuration for a driver that uses this identity, and loads no rotating credentials itself.
    pub(super) fn apply(&self, mut config: Config) -> Config {
        let user = &mut config.auth_info;
        (user.token_file, user.exec) = (None, None);
        if let Some((certificate, key)) = &self.identity {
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

/// Returns `None` for a blank token.
fn bearer_header(token: &str) -> Option<HeaderValue> {
    let token = Some(token.trim().replace(char::is_control, "")).filter(|token| !token.is_empty())?;
    let mut header = HeaderValue::try_from(format!("Bearer {token}")).ok()?;
    header.set_sensitive(true);
    Some(header)
}

fn unix_seconds_now() -> i64 {
    Timestamp::now().as_second()
}
