//! Parses `kubernetes:` URLs, and loads the configuration that they select.

use std::env::var_os;

use kube_client::Config;
use kube_client::config::Kubeconfig;

use super::error::of_kubeconfig;
use crate::store::support::url::{decoded, split, unknown};

const FORM: &str = "use `kubernetes://NAMESPACE` or `kubernetes://NAMESPACE/SET`, with up to 63 lowercase letters, digits \
                    and hyphens in each name; the server and credentials come from the pod or a kubeconfig";

pub(crate) struct Url {
    pub(super) namespace: String,
    pub(super) set: String,
    kubeconfig: Option<String>,
    context: Option<String>,
}

impl Url {
    pub(crate) fn parse(url: &str) -> Result<Self, String> {
        let (scheme, rest) = url.trim().split_once("://").ok_or(FORM)?;
        let (names, query) = split::at_query(rest);
        let (namespace, set) = names.split_once('/').unwrap_or((names, ""));
        let set = if set.is_empty() { "lockattr" } else { set };
        if !scheme.eq_ignore_ascii_case("kubernetes") || label(namespace) != namespace || label(set) != set {
            return Err(FORM.to_owned());
        }
        let (mut kubeconfig, mut context) = (None, None);
        for (name, value) in split::parameters(query) {
            match (name, value.and_then(decoded).filter(|value| !value.is_empty())) {
                ("kubeconfig", Some(path)) if kubeconfig.is_none() => kubeconfig = Some(path),
                ("context", Some(name)) if context.is_none() => context = Some(name),
                _ => return Err(unknown(url, name, "`kubeconfig` and `context`, once each")),
            }
        }
        Ok(Self { namespace: namespace.to_owned(), set: set.to_owned(), kubeconfig, context })
    }

    /// Unlike `Config::infer`, never falls back from a broken kubeconfig to what may be another cluster.
    pub(super) fn config(&self) -> Result<Config, String> {
        let is_set = |name| var_os(name).is_some_and(|value| !value.is_empty());
        let file = match &self.kubeconfig {
            Some(path) => Kubeconfig::read_from(path),
            None if self.context.is_none() && !is_set("KUBECONFIG") && is_set("KUBERNETES_SERVICE_HOST") => {
                return Config::incluster()
                    .map_err(|error| format!("{error}; enable `automountServiceAccountToken`"));
            }
            None => Kubeconfig::read(),
        };
        let mut file = file.map_err(of_kubeconfig)?;
        file.current_context = self.context.clone().or(file.current_context);
        let clusters = file.clusters.iter().filter_map(|named| named.cluster.as_ref());
        let proxies: Vec<_> = clusters.filter_map(|each| each.proxy_url.as_ref()?.parse().ok()).collect();
        let mut config = Config::try_from(file).map_err(of_kubeconfig)?;
        // The driver also reads `HTTPS_PROXY`, but ignores the exceptions in `NO_PROXY`.
        config.proxy_url = config.proxy_url.filter(|proxy| proxies.contains(proxy));
        // It panics on a token with a newline, which a YAML block leaves behind.
        let user = k8s_openapi::serde_json::json!(config.auth_info);
        config.auth_info.token = user["token"].as_str().map(|text| text.replace(char::is_control, "").into());
        Ok(config)
    }
}

/// Turns `text` into a DNS label. A valid label is unchanged.
pub(super) fn label(text: &str) -> String {
    let plain = |c: char| if c.is_ascii_alphanumeric() { c.to_ascii_lowercase() } else { '-' };
    match text.chars().take(63).map(plain).collect::<String>().trim_matches('-') {
        "" => "key".to_owned(),
        label => label.to_owned(),
    }
}
