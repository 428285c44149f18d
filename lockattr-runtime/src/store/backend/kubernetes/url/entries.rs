//! The entries of kubeconfigs, as kubectl reads them.
//!
//! Invariant: only the selected entries meet the driver's types, which are stricter than kubectl's. So an entry that is
//! not used cannot fail.

use std::path::Path;

use k8s_openapi::serde::de::DeserializeOwned;
use k8s_openapi::serde_json::{self, Map, Value};

use super::yaml;

pub(super) type Fields = Map<String, Value>;

/// The one extension that has an effect: a cluster's settings for a credential plugin.
const PLUGIN_EXTENSION: &str = "client.authentication.k8s.io/exec";

/// The merged kubeconfigs. The first to define something wins.
#[derive(Default)]
pub(crate) struct Entries {
    pub(super) current_context: Option<String>,
    /// The kind, name and fields of each entry.
    all: Vec<(&'static str, String, Fields)>,
}

impl Entries {
    /// Adds a file, whose relative paths start at `directory`. The error continues a sentence about the file.
    pub(crate) fn add_file(&mut self, text: &str, directory: &Path) -> Result<(), String> {
        let documents: Vec<Option<Fields>> = serde_saphyr::from_multiple_with_options(text, yaml::options())
            .map_err(|error| yaml::describe_error(&error))?;

        for mut document in documents.into_iter().flatten() {
            let current = take_name(&mut document, "current-context")?;
            self.current_context =
                self.current_context.take().or(Some(current).filter(|name| !name.is_empty()));

            for (list, kind) in [("clusters", "cluster"), ("users", "user"), ("contexts", "context")] {
                let entries: Vec<Option<Fields>> = take(&mut document, list)?;
                for mut entry in entries.into_iter().flatten() {
                    let name = take_name(&mut entry, "name")?;
                    let mut fields: Fields = take(&mut entry, kind)?;
                    normalize_fields(&mut fields, directory);
                    if kind == "context" {
                        // A context that names no cluster selects the one whose name is empty.
                        fields.entry("cluster").or_insert("".into());
                    }
                    self.all.push((kind, name, fields));
                }
            }
        }
        Ok(())
    }

    /// Returns the `cluster`, `user` or `context` with this name. The error names the field, but not its value, which
    /// may be a secret.
    pub(super) fn get<T: DeserializeOwned>(&self, kind: &str, name: &str) -> Result<Option<T>, String> {
        let Some((_, _, fields)) = self.all.iter().find(|entry| entry.0 == kind && entry.1 == name) else {
            return Ok(None);
        };
        let convert = |fields: Fields| serde_json::from_value::<T>(fields.into());
        convert(fields.clone()).map(Some).map_err(|_| {
            // A context needs its `cluster`, and the other kinds ignore one.
            let is_malformed = |field: &String, value: &Value| {
                convert(Fields::from_iter([
                    ("cluster".to_owned(), "".into()),
                    (field.clone(), value.clone()),
                ]))
                .is_err()
            };
            let field = fields.iter().find(|(field, value)| is_malformed(field, value));
            let field = field.map_or(kind, |(field, _)| field.as_str());
            format!("the kubeconfig's {kind} `{name}`: `{field}` is malformed; run `kubectl config view`")
        })
    }
}

fn take<T: DeserializeOwned + Default>(fields: &mut Fields, name: &str) -> Result<T, String> {
    let Some(value) = fields.remove(name).filter(|value| !is_unset(value)) else { return Ok(T::default()) };
    serde_json::from_value(value).map_err(|_| format!("has a malformed `{name}`; run `kubectl config view`"))
}

fn take_name(fields: &mut Fields, name: &str) -> Result<String, String> {
    if let Some(value) = fields.get_mut(name) {
        make_text(value);
    }
    take(fields, name)
}

fn normalize_fields(fields: &mut Fields, directory: &Path) {
    // Remove empty fields, except `name` and `password`, which the driver needs even if they are empty.
    fields.retain(|name, value| matches!(name.as_str(), "name" | "password") || !is_unset(value));
    for (name, value) in fields {
        match (name.as_str(), &mut *value) {
            ("exec" | "auth-provider" | "config", Value::Object(inner)) => normalize_fields(inner, directory),
            ("extensions", Value::Array(extensions)) => {
                extensions.retain(|named| named["name"] == PLUGIN_EXTENSION && !named["extension"].is_null());
            }
            ("insecure-skip-tls-verify" | "disable-compression" | "provideClusterInfo", flag) => {
                // kubectl reads YAML 1.1, which has these spellings too.
                match flag.as_str().map(str::to_ascii_lowercase).as_deref() {
                    Some("y" | "yes" | "on" | "true") => *flag = true.into(),
                    Some("n" | "no" | "off" | "false") => *flag = false.into(),
                    _ => {}
                }
            }
            ("env", Value::Array(variables)) => {
                variables.retain(|variable| !variable.is_null());
                for variable in variables {
                    make_text(variable);
                    if let Some(variable) = variable.as_object_mut() {
                        variable.entry("value").or_insert("".into());
                    }
                }
            }
            // A YAML block scalar leaves newlines in the value, and the driver panics on a newline in a token.
            ("token" | "id-token", Value::String(token)) => token.retain(|c| !c.is_control()),
            (
                "certificate-authority-data" | "client-certificate-data" | "client-key-data",
                Value::String(base64),
            ) => base64.retain(|c| !c.is_ascii_whitespace()),
            (
                "certificate-authority" | "client-certificate" | "client-key" | "tokenFile",
                Value::String(path),
            ) => make_path_absolute(path, directory),
            ("command", Value::String(command)) if is_relative_to_kubeconfig(command.as_ref(), directory) => {
                make_path_absolute(command, directory);
            }
            (_, other) => make_text(other),
        }
    }
}

/// Turns the scalars in `value` into strings. A fraction stays, and is rejected, since `1.10` would become `1.1`.
fn make_text(value: &mut Value) {
    match value {
        Value::Null => *value = "".into(),
        Value::Bool(flag) => *value = flag.to_string().into(),
        Value::Number(number) if !number.is_f64() => *value = number.to_string().into(),
        Value::Array(items) => items.iter_mut().for_each(make_text),
        Value::Object(fields) => {
            fields.retain(|_, value| !value.is_null());
            fields.values_mut().for_each(make_text);
        }
        Value::Number(_) | Value::String(_) => {}
    }
}

/// Whether `value` is null or an empty string, both of which kubectl treats like an absent field.
fn is_unset(value: &Value) -> bool {
    value.is_null() || value.as_str() == Some("")
}

/// Whether a plugin's `command` should be resolved against `directory`, the kubeconfig's. False for a bare name, which
/// is looked up in `PATH`, and for a path that exists only in the working directory.
fn is_relative_to_kubeconfig(command: &Path, directory: &Path) -> bool {
    command.components().count() > 1 && (directory.join(command).exists() || !command.exists())
}

fn make_path_absolute(path: &mut String, directory: &Path) {
    *path = directory.join(&*path).to_string_lossy().into_owned();
}
