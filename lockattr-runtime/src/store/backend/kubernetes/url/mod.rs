//! Parses `kubernetes:` URLs, and loads the configuration that they select.

mod kubeconfig;

use kube_client::Config;

use super::error::ClusterAndUserDescriptions;
use crate::store::support::url::{percent_decode, split, unknown_or_invalid_parameter_error};

const INVALID_URL_MESSAGE: &str = "use `kubernetes://NAMESPACE` or `kubernetes://NAMESPACE/SET`, with up to 63 lowercase letters, digits \
                    and hyphens in each name; the server and credentials come from the pod or a kubeconfig";

pub(crate) struct Url {
    pub(super) namespace: String,
    pub(super) lock_set_name: String,
    kubeconfig: Option<String>,
    context: Option<String>,
}

impl Url {
    pub(crate) fn parse(url: &str) -> Result<Self, String> {
        let (scheme, rest) = url.trim().split_once("://").ok_or(INVALID_URL_MESSAGE)?;
        let (names, query) = split::at_query(rest);
        let (namespace, set) = names.split_once('/').unwrap_or((names, ""));
        let set = if set.is_empty() { "lockattr" } else { set };
        if !scheme.eq_ignore_ascii_case("kubernetes")
            || to_dns_label(namespace) != namespace
            || to_dns_label(set) != set
        {
            return Err(INVALID_URL_MESSAGE.to_owned());
        }
        let (mut kubeconfig, mut context) = (None, None);
        for (name, value) in split::parameters(query) {
            match (name, value.and_then(percent_decode).filter(|value| !value.is_empty())) {
                ("kubeconfig", Some(path)) if kubeconfig.is_none() => kubeconfig = Some(path),
                ("context", Some(name)) if context.is_none() => context = Some(name),
                _ => {
                    return Err(unknown_or_invalid_parameter_error(
                        url, name, "`kubeconfig` and `context`, once each",
                    ));
                }
            }
        }
        Ok(Self { namespace: namespace.to_owned(), lock_set_name: set.to_owned(), kubeconfig, context })
    }

    pub(super) fn load_config(&self) -> Result<(Config, ClusterAndUserDescriptions), String> {
        kubeconfig::load_kubeconfig_or_in_cluster_config(self.kubeconfig.as_deref(), self.context.as_deref())
    }
}

/// Turns `text` into a DNS label. A valid label is unchanged.
pub(super) fn to_dns_label(text: &str) -> String {
    let plain = |c: char| if c.is_ascii_alphanumeric() { c.to_ascii_lowercase() } else { '-' };
    match text.chars().take(63).map(plain).collect::<String>().trim_matches('-') {
        "" => "key".to_owned(),
        label => label.to_owned(),
    }
}
