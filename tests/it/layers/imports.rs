//! Extracts the imports between modules from the source files.

use std::fs;
use std::path::{Path, PathBuf};

/// A module and an item that it refers to, both as paths from the crate root, such as `store::rules::record_data`.
#[derive(Debug)]
pub(super) struct Import {
    pub(super) from: String,
    pub(super) to: String,
}

/// Every path in `text` that starts with `crate`, `super` or `self`, outside comments and the inline tests.
pub(super) fn parse(module: &str, text: &str) -> Vec<Import> {
    let lines: Vec<&str> = text.lines().filter(|line| !line.trim_start().starts_with("//")).collect();
    let code = lines.join("\n");
    let code = code.split("mod tests {").next().unwrap_or_default();

    let mut imports = Vec::new();
    for (at, _) in ["crate::", "super::", "self::"].into_iter().flat_map(|root| code.match_indices(root)) {
        let before = &code[..at];
        if before.ends_with(|c: char| c.is_alphanumeric() || "_$:".contains(c)) || before.ends_with("pub(in ")
        {
            continue;
        }

        // rustfmt indents the body of an inline module, so the last line without indentation opens it.
        let item = code[..=at].lines().rfind(|line| line.starts_with(|c: char| !c.is_whitespace()));
        let inline = item.and_then(|item| item.split_once("mod ")?.1.strip_suffix(" {"));
        for path in parse_paths(&code[at..]) {
            // An exported macro is named at the crate root, but belongs to the contract.
            if path == ["crate", "__forward_store"] {
                imports.push(Import { from: module.to_owned(), to: "store::contract::forward".to_owned() });
                continue;
            }

            let mut to: Vec<&str> = module.split("::").chain(inline).collect();
            for segment in &path {
                match segment.as_str() {
                    "crate" => to.clear(),
                    "super" => drop(to.pop()),
                    "self" => {}
                    name => to.push(name),
                }
            }
            imports.push(Import { from: module.to_owned(), to: to.join("::") });
        }
    }

    imports
}

/// The imports of the runtime, without those of tests, the test kit and the two files that only re-export.
pub(super) fn runtime_imports() -> Vec<Import> {
    let root = repository().join("lockattr-runtime/src");
    let mut imports = Vec::new();
    for file in sources(&root) {
        let relative = file.strip_prefix(&root).unwrap().with_extension("");
        let names: Vec<&str> =
            relative.iter().map(|name| name.to_str().unwrap()).filter(|name| *name != "mod").collect();
        let is_test =
            names.iter().any(|name| ["tests", "model", "fuzzing", "testing", "conformance"].contains(name));
        if !is_test && !matches!(names[..], ["lib" | "store"]) {
            imports.extend(parse(&names.join("::"), &fs::read_to_string(&file).unwrap()));
        }
    }
    imports
}

pub(super) fn repository() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

pub(super) fn sources(directory: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in fs::read_dir(directory).expect("a directory of sources") {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            files.extend(sources(&path));
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            files.push(path);
        }
    }
    files
}

/// Parses the path at the start of `text`. A group in braces yields several paths.
fn parse_paths(text: &str) -> Vec<Vec<String>> {
    let name: String = text.chars().take_while(|c| c.is_alphanumeric() || *c == '_').collect();
    let rest = &text[name.len()..];
    if name.is_empty() {
        let Some(group) = text.strip_prefix('{') else { return vec![Vec::new()] };
        return split_group(group).into_iter().flat_map(|part| parse_paths(part.trim())).collect();
    }
    let Some(rest) = rest.strip_prefix("::") else { return vec![vec![name]] };
    let mut all = parse_paths(rest);
    for path in &mut all {
        path.insert(0, name.clone());
    }
    all
}

/// Splits a `use` group at its top-level commas, up to its closing brace.
fn split_group(group: &str) -> Vec<&str> {
    let (mut depth, mut start, mut parts) = (0, 0, Vec::new());
    for (at, c) in group.char_indices() {
        match c {
            '{' => depth += 1,
            '}' if depth > 0 => depth -= 1,
            ',' | '}' if depth == 0 => {
                parts.push(&group[start..at]);
                start = at + 1;
                if c == '}' {
                    break;
                }
            }
            _ => {}
        }
    }
    parts.retain(|part| !part.trim().is_empty());
    parts
}
