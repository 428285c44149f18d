//! Loads kubeconfigs by kubectl's rules, which are more lenient than the driver's.

use std::env::{home_dir, split_paths, var_os};
use std::path::{Path, PathBuf, absolute};
use std::{fs, io};

use k8s_openapi::serde_json::{self, Map, Value, json};
use kube_client::Config;
use kube_client::config::Kubeconfig;
use serde_saphyr::DuplicateKeyPolicy;

use crate::store::backend::kubernetes::error::{ConfigEntryNames, kubeconfig_error_message};

/// Unlike `Config::infer`, never falls back from a broken kubeconfig to what may be another cluster.
pub(super) fn load(path: Option<&str>, context: Option<&str>) -> Result<(Config, ConfigEntryNames), String> {
    let is_set = |name| var_os(name).is_some_and(|value| !value.is_empty());
    let mut file = match path {
        Some(path) => merge(&[path.into()])?,
        None if context.is_none() && !is_set("KUBECONFIG") && is_set("KUBERNETES_SERVICE_HOST") => {
            let config = Config::incluster();
            let config = config.map_err(|error| format!("{error}; enable `automountServiceAccountToken`"))?;
            return Ok((config, ConfigEntryNames::in_cluster()));
        }
        None => merge(&default_paths())?,
    };
    file.current_context = context.map(str::to_owned).or(file.current_context);
    if file.contexts.iter().any(|context| context.name.is_empty()) {
        file.current_context.get_or_insert_default();
    }
    let entries = ConfigEntryNames::from_kubeconfig(&file);
    let clusters = file.clusters.iter().filter_map(|named| named.cluster.as_ref());
    let proxies: Vec<_> = clusters.filter_map(|each| each.proxy_url.as_ref()?.parse().ok()).collect();
    let mut config = Config::try_from(file).map_err(|error| kubeconfig_error_message(&error, &entries))?;
    // The driver panics without a scheme.
    if !matches!(config.cluster_url.scheme_str(), Some("http" | "https")) {
        return Err(format!("{}: `server` must start with `https://` or `http://`", entries.cluster));
    }
    // It also reads `HTTPS_PROXY`, but ignores the exceptions in `NO_PROXY`.
    config.proxy_url = config.proxy_url.filter(|proxy| proxies.contains(proxy));
    if config.accept_invalid_certs {
        // It would require the system's root certificates, which a minimal image lacks.
        config.root_cert.get_or_insert_default();
    }
    Ok((config, entries))
}

fn default_paths() -> Vec<PathBuf> {
    let list = var_os("KUBECONFIG").unwrap_or_default();
    let mut paths: Vec<_> = split_paths(&list).filter(|path| !path.as_os_str().is_empty()).collect();
    if paths.is_empty() {
        paths.extend(home_dir().map(|home| home.join(".kube").join("config")));
    }
    paths
}

/// The first file to define an entry wins. Missing files are skipped, unless all of them are missing.
fn merge(paths: &[PathBuf]) -> Result<Kubeconfig, String> {
    let is_missing = |path: &Path| matches!(path.try_exists(), Ok(false));
    let has_file = !paths.iter().all(|path| is_missing(path));
    let mut present = paths.iter().filter(|path| !(has_file && is_missing(path)));
    present.try_fold(Kubeconfig::default(), |merged, path| {
        merged.merge(read(path)?).map_err(|error| error.to_string())
    })
}

fn read(path: &Path) -> Result<Kubeconfig, String> {
    let name = path.display();
    let unreadable = |error| {
        format!("failed to read the kubeconfig `{name}`: {error}; check `KUBECONFIG` or `kubeconfig=`")
    };
    let text = fs::read(path).and_then(decode).map_err(unreadable)?;
    let path = absolute(path).map_err(unreadable)?;
    // The parser's messages quote the file, and so its secrets.
    let malformed = |error: Option<serde_saphyr::Error>| {
        let line = error.and_then(|error| error.location()).map(|at| format!(" at line {}", at.line()));
        format!("the kubeconfig `{name}` is malformed{}; run `kubectl config view`", line.unwrap_or_default())
    };
    // Only the driver's parser reads `name: 1` as a string, and only the second attempt allows duplicate keys.
    let mut file = if let Ok(file) = Kubeconfig::from_yaml(&text) {
        json!(file)
    } else {
        let options = serde_saphyr::options! { duplicate_keys: DuplicateKeyPolicy::LastWins };
        serde_saphyr::from_str_with_options(&text, options).map_err(|error| malformed(Some(error)))?
    };
    normalize(&mut file, path.parent().unwrap_or(&path));
    // Parsed again for the line, since the driver's error may be that of another version of the parser.
    serde_json::from_value(file).map_err(|_| malformed(serde_saphyr::from_str::<Kubeconfig>(&text).err()))
}

/// The driver's decoder panics on truncated UTF-16.
fn decode(bytes: Vec<u8>) -> io::Result<String> {
    let utf16 = |unit: fn([u8; 2]) -> u16| {
        let units = bytes.chunks(2).map(|pair| pair.try_into().ok().map(unit));
        String::from_utf16(&units.collect::<Option<Vec<_>>>()?).ok()
    };
    let text = match bytes[..] {
        [0xff, 0xfe, ..] => utf16(u16::from_le_bytes),
        [0xfe, 0xff, ..] => utf16(u16::from_be_bytes),
        _ => String::from_utf8(bytes).ok(),
    };
    let text = text.ok_or_else(|| io::Error::other("it is not valid UTF-8 or UTF-16"))?;
    Ok(text.trim_start_matches('\u{feff}').to_owned())
}

fn normalize(file: &mut Value, directory: &Path) {
    let Some(file) = file.as_object_mut() else { return };
    file.retain(|_, value| !is_unset(value));
    for (list, kind) in [("clusters", "cluster"), ("users", "user"), ("contexts", "context")] {
        let named = file.get_mut(list).and_then(Value::as_array_mut).into_iter().flatten();
        for entry in named.filter_map(|named| named.get_mut(kind)?.as_object_mut()) {
            normalize_fields(entry, directory);
            if kind == "context" {
                // An absent reference selects the entry with an empty name.
                entry.entry("cluster").or_insert("".into());
                entry.entry("user").or_insert("".into());
            }
        }
    }
}

fn normalize_fields(fields: &mut Map<String, Value>, directory: &Path) {
    // The driver needs these two even if they are empty.
    fields.retain(|name, value| matches!(name.as_str(), "name" | "password") || !is_unset(value));
    for (name, value) in fields {
        match (name.as_str(), value) {
            ("exec" | "auth-provider" | "config", Value::Object(inner)) => normalize_fields(inner, directory),
            // A YAML block leaves newlines behind, and the driver panics on one in a token.
            ("token" | "id-token", Value::String(token)) => token.retain(|c| !c.is_control()),
            (
                "certificate-authority-data" | "client-certificate-data" | "client-key-data",
                Value::String(base64),
            ) => base64.retain(|c| !c.is_ascii_whitespace()),
            (
                "certificate-authority" | "client-certificate" | "client-key" | "tokenFile",
                Value::String(path),
            ) => resolve(path, directory),
            ("command", Value::String(command)) if is_relative_to_kubeconfig(command.as_ref(), directory) => {
                resolve(command, directory);
            }
            _ => {}
        }
    }
}

/// kubectl does not distinguish an empty field from an absent one.
fn is_unset(value: &Value) -> bool {
    value.is_null() || value.as_str() == Some("")
}

/// A bare name is looked up in `PATH`. A path that only exists in the working directory is also left alone.
fn is_relative_to_kubeconfig(command: &Path, directory: &Path) -> bool {
    command.components().count() > 1 && (directory.join(command).exists() || !command.exists())
}

fn resolve(path: &mut String, directory: &Path) {
    *path = directory.join(&*path).to_string_lossy().into_owned();
}
