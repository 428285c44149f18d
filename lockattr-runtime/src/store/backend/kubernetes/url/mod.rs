//! Parses `kubernetes:` URLs, and loads the configuration that they select.

pub(crate) mod entries;
pub(crate) mod kubeconfig;
pub(super) mod yaml;

use std::fs;
use std::path::Path;

use kube_client::Config;

use super::error::ClusterAndUserDescriptions;
use crate::store::support::url::{percent_decode, split, unknown_or_invalid_parameter_error};

const INVALID_URL_MESSAGE: &str = "use `kubernetes://NAMESPACE` or `kubernetes://NAMESPACE/SET`, with up to 63 lowercase letters, digits \
                    and hyphens in each name, or `~` for the pod's namespace; the server and credentials come from the pod or a kubeconfig";

/// Stands for the pod's namespace. An empty name does not, since an unset variable would then split the locks.
const OWN_NAMESPACE: &str = "~";
const OWN_NAMESPACE_FILE: &str = "/var/run/secrets/kubernetes.io/serviceaccount/namespace";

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
            || namespace != OWN_NAMESPACE && to_dns_label(namespace) != namespace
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

    pub(super) fn resolve_own_namespace(self) -> Result<Self, String> {
        if self.namespace != OWN_NAMESPACE {
            return Ok(self);
        }
        Ok(Self { namespace: read_namespace(Path::new(OWN_NAMESPACE_FILE))?, ..self })
    }

    pub(super) fn load_config(&self) -> Result<(Config, ClusterAndUserDescriptions), String> {
        kubeconfig::load_config(self.kubeconfig.as_deref(), self.context.as_deref())
    }
}

fn read_namespace(file: &Path) -> Result<String, String> {
    let why = match fs::read_to_string(file).as_deref().map(str::trim) {
        Ok(name) if to_dns_label(name) == name => return Ok(name.to_owned()),
        Ok(_) => "it has no valid name".to_owned(),
        Err(error) => error.to_string(),
    };
    Err(format!(
        "cannot read the pod's namespace from `{}`: {why}; enable `automountServiceAccountToken`, or replace `~` in \
         the URL with the namespace",
        file.display()
    ))
}

/// Turns `text` into a DNS label. A valid label is unchanged.
pub(super) fn to_dns_label(text: &str) -> String {
    let plain = |c: char| if c.is_ascii_alphanumeric() { c.to_ascii_lowercase() } else { '-' };
    match text.chars().take(63).map(plain).collect::<String>().trim_matches('-') {
        "" => "key".to_owned(),
        label => label.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_tilde_names_the_pods_namespace() {
        assert_eq!(Url::parse("kubernetes://~/jobs").unwrap().namespace, OWN_NAMESPACE);
        for url in ["kubernetes://", "kubernetes:///jobs", "kubernetes://~x", "kubernetes://locks/~"] {
            assert!(Url::parse(url).is_err(), "{url}");
        }
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("namespace");
        assert!(read_namespace(&file).unwrap_err().contains("replace `~`"));
        for (text, name) in [("shop", Some("shop")), ("shop\n", Some("shop")), ("", None), ("../a", None)] {
            fs::write(&file, text).unwrap();
            assert_eq!(read_namespace(&file).ok().as_deref(), name);
        }
    }
}
