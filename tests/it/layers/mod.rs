//! Enforces the layers and the file layout that ARCHITECTURE.md describes.

mod imports;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use self::imports::{Import, parse, repository, runtime_imports, sources};

/// Plain data, which every layer may import. A value module imports only those before it.
const VALUE_MODULES: [&str; 9] =
    ["messages", "time", "timeouts", "key", "schedule", "options", "lease", "fence", "error"];

/// Each layer, and the other layers that it may import. A module belongs to the layer with the longest matching prefix.
const LAYERS: &[(&str, &[&str])] = &[
    ("rt", &[]),
    ("journal", &["rt"]),
    ("ticks", &["rt"]),
    ("store::contract", &["rt"]),
    ("store::rules", &[]),
    ("store::dispatch", &["rt"]),
    ("store::adapter", &["rt", "store::contract", "store::rules", "store::dispatch"]),
    ("store::support", &["rt", "store::contract", "store::rules", "store::dispatch", "store::adapter"]),
    (
        "store::backend",
        &["rt", "store::contract", "store::rules", "store::dispatch", "store::adapter", "store::support"],
    ),
    ("store::connect", &["rt", "store::contract", "store::support", "store::backend"]),
    ("store::fault", &["rt", "store::contract"]),
    ("observe", &["rt", "store::contract"]),
    ("held", &["rt", "store::contract", "observe"]),
    ("pin", &["store::contract", "store::backend", "held"]),
    ("lock::state", &["rt", "held"]),
    ("lock::waiting", &["rt", "store::contract", "lock::state"]),
    (
        "lock::engine",
        &["rt", "journal", "store::contract", "lock::waiting", "observe", "held", "lock::state"],
    ),
    (
        "lock::locker",
        &["rt", "journal", "store::contract", "store::connect", "held", "lock::state", "lock::engine"],
    ),
    (
        "lock",
        &[
            "rt", "store::contract", "lock::waiting", "observe", "held", "lock::state", "lock::engine",
            "lock::locker", "ticks",
        ],
    ),
    (
        "lock::connect",
        &["rt", "store::contract", "store::connect", "lock::state", "lock::engine", "lock::locker"],
    ),
    ("cli", &["lock"]),
    ("registry", &["rt", "lock"]),
    ("macro_support", &["rt", "held", "lock", "registry"]),
];

/// Modules whose children must not form a cycle, in addition to the layers themselves.
const ACYCLIC: &[&str] = &[
    "store::backend::redis",
    "store::backend::redis::connection",
    "store::backend::redis::connection::topology",
    "store::backend::redis::connection::transport",
    "store::backend::redis::records",
];

/// The modules that a backend with a driver may have.
const BACKEND_MODULES: &[&str] = &[
    "mod", "options", "url", "connection", "records", "codec", "queries", "error", "audit", "watch", "pin",
    "tests",
];

fn layer(path: &str) -> Option<&'static str> {
    let names = VALUE_MODULES.into_iter().chain(LAYERS.iter().map(|(name, _)| *name));
    names.filter(|name| path == *name || child(name, path).is_some()).max_by_key(|name| name.len())
}

/// The direct child of `parent` that contains `path`.
fn child<'a>(parent: &str, path: &'a str) -> Option<&'a str> {
    path.strip_prefix(parent)?.strip_prefix("::")?.split("::").next()
}

fn is_allowed(import: &Import) -> bool {
    let (Some(from), Some(to)) = (layer(&import.from), layer(&import.to)) else { return false };
    if from == to {
        return child("store::backend", &import.from) == child("store::backend", &import.to);
    }
    VALUE_MODULES.iter().take_while(|value| **value != from).any(|value| *value == to)
        || LAYERS.iter().any(|(name, allowed)| *name == from && allowed.contains(&to))
}

/// The imports between children of `parent` that form cycles.
fn cycles<'a>(parent: &str, imports: &'a [Import]) -> BTreeSet<(&'a str, &'a str)> {
    let edges =
        imports.iter().filter_map(|import| child(parent, &import.from).zip(child(parent, &import.to)));
    let mut edges: BTreeSet<_> = edges.filter(|(from, to)| from != to).collect();
    loop {
        let (importers, imported): (BTreeSet<&str>, BTreeSet<&str>) = edges.iter().copied().unzip();
        if importers == imported {
            return edges;
        }
        edges.retain(|(from, to)| imported.contains(from) && importers.contains(to));
    }
}

#[test]
fn each_layer_imports_only_what_it_may() {
    let forbidden: Vec<Import> = runtime_imports().into_iter().filter(|import| !is_allowed(import)).collect();
    assert!(forbidden.is_empty(), "{forbidden:?}");
}

#[test]
fn every_allowed_import_is_used() {
    let used: BTreeSet<_> =
        runtime_imports().iter().filter_map(|import| layer(&import.from).zip(layer(&import.to))).collect();
    let allowed = LAYERS.iter().flat_map(|(from, allowed)| allowed.iter().map(|to| (*from, *to)));
    assert_eq!(allowed.filter(|pair| !used.contains(pair)).collect::<Vec<_>>(), []);
}

#[test]
fn the_modules_of_a_layer_form_no_cycle() {
    let imports = runtime_imports();
    let mut found = BTreeMap::new();
    for parent in LAYERS.iter().map(|(name, _)| name).chain(ACYCLIC) {
        found.insert(parent, cycles(parent, &imports));
    }
    for parent in ACYCLIC {
        assert!(imports.iter().any(|import| child(parent, &import.from).is_some()), "there is no {parent}");
    }
    found.retain(|_, edges| !edges.is_empty());
    assert!(found.is_empty(), "{found:?}");
}

/// An import of the parent's own items is no edge between its children, so it could hide a cycle.
#[test]
fn no_cycle_passes_through_a_parent() {
    let imports = runtime_imports();
    let mut upward = Vec::new();
    for parent in ACYCLIC {
        let directory = repository().join("lockattr-runtime/src").join(parent.replace("::", "/"));
        let is_module =
            |name: &str| directory.join(name).is_dir() || directory.join(format!("{name}.rs")).is_file();
        let uses_children =
            imports.iter().any(|import| import.from == *parent && child(parent, &import.to).is_some());
        let of_children =
            imports.iter().filter(|import| uses_children && child(parent, &import.from).is_some());
        let of_parent =
            of_children.filter(|import| child(parent, &import.to).is_some_and(|name| !is_module(name)));
        upward.extend(of_parent.map(|import| (&*import.from, &*import.to)));
    }
    // The public API requires this one: the options open the store, and the store's constructors use the options.
    assert_eq!(upward, [("store::backend::redis::options", "store::backend::redis::RedisStore")]);
}

#[test]
fn backends_use_the_same_module_names() {
    let entries = |path: &Path| fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path());
    let backends = entries(&repository().join("lockattr-runtime/src/store/backend"));
    let modules =
        backends.filter(|path| path.is_dir() && !path.ends_with("quorum")).flat_map(|path| entries(&path));
    let (known, stray): (Vec<_>, Vec<_>) =
        modules.partition(|path| BACKEND_MODULES.contains(&path.file_stem().unwrap().to_str().unwrap()));
    assert!(!known.is_empty() && stray.is_empty(), "{stray:?}");
}

#[test]
fn a_module_with_children_is_a_mod_rs() {
    for directory in [
        "lockattr-runtime/src", "lockattr-macros/src", "lockattr-cli", "tests/it", "tests/on_servers",
        "tests/simulations", "tests/torture",
    ] {
        for file in sources(&repository().join(directory)) {
            assert!(!file.with_extension("").is_dir(), "{} has a directory beside it", file.display());
        }
    }
}

#[test]
fn the_macros_use_no_other_crate_of_ours() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("lockattr-macros");
    let manifest = fs::read_to_string(root.join("Cargo.toml")).expect("the manifest");
    let (_, dependencies) = manifest.split_once("[dependencies]").expect("dependencies");
    assert!(!dependencies.contains("lockattr"), "{dependencies}");
    assert!(!manifest.contains("[features]"), "the macros have no features");
    for file in sources(&root.join("src")) {
        let text = fs::read_to_string(&file).expect("a source file");
        for line in text.lines().filter(|line| line.trim_start().starts_with("use ")) {
            assert!(!line.contains("lockattr"), "{}: {line}", file.display());
        }
    }
}

#[test]
fn a_forbidden_import_is_found() {
    for (module, text, expected) in [
        ("store::rules::ops", "use crate::{lease::Lease, lock::Locker, time::{Moment}, registry};", 2),
        ("store::rules::ops", "use super::super::support::url;", 1),
        ("store::rules::ops", "mod inner {\n    use super::super::record_data;\n}", 0),
        ("store::backend::mysql", "use super::postgres::PostgresStore;", 1),
        ("store::backend::mysql::url", "use super::options::MySqlOptions;", 0),
        ("store::adapter::cas", "use crate::store::Store;", 1),
        ("store::connect", "    crate::registry::installed()", 1),
        ("lock::guard", "use crate::store::connect::connect;", 1),
        ("lock::state::table", "use crate::lock::engine::inner::LockerInner;", 1),
        ("lease", "use crate::error::StoreError;", 1),
        ("newcomer", "use crate::lease::Lease;", 1),
        ("rt", "/// See [`crate::lock::Locker`].\nmod tests {\n    use crate::lock::Locker;\n}", 0),
    ] {
        let forbidden = parse(module, text).iter().filter(|import| !is_allowed(import)).count();
        assert_eq!(forbidden, expected, "{module}: {text}");
    }
}

#[test]
fn a_cycle_is_found() {
    let mut imports = parse("lock::a", "use super::{b::B, c::C};");
    assert!(cycles("lock", &imports).is_empty());
    imports.extend(parse("lock::b::inner", "use crate::lock::a::A;"));
    assert_eq!(cycles("lock", &imports), [("a", "b"), ("b", "a")].into());
}

/// `tracing`'s own macros would call the application's writer on the keeper.
#[test]
fn the_runtime_logs_only_through_its_own_macros() {
    for file in sources(&repository().join("lockattr-runtime/src")) {
        let text = fs::read_to_string(&file).unwrap();
        let is_exempt = file.ends_with("rt/logging.rs") || file.iter().any(|name| name == "tests");
        let mut words = text
            .lines()
            .filter(|line| line.starts_with("use tracing::"))
            .flat_map(|line| line.split([' ', ':', '{', '}', ',', ';']));
        let macros = ["error", "warn", "info", "debug", "trace", "event"];
        let is_direct = words.any(|word| macros.contains(&word))
            || macros.iter().any(|name| text.contains(&format!("tracing::{name}!")));
        assert!(is_exempt || !is_direct, "{}", file.display());
    }
}
