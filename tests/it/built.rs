//! Finds the library that Cargo has built beside this test.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::SystemTime;

use crate::programs::{profile_directory, this_test};

/// The arguments with which rustc links a program to the library that this test was built with, as the crate `name`.
pub(crate) fn rustc_arguments(name: &str) -> Vec<String> {
    let profile = profile_directory(&this_test());
    let mut directories = output_directories(&profile);
    let library = library(&directories);
    // Nightly Cargo keeps the metadata out of the archive.
    let files = [library.with_extension("rmeta"), library].into_iter().filter(|file| file.exists());
    let mut arguments: Vec<String> =
        files.map(|file| format!("--extern={name}={}", file.display())).collect();
    if let Some((triple, host_profile)) = split_target(&profile) {
        arguments.push(format!("--target={triple}"));
        // Procedural macros are built for the host.
        directories.extend(output_directories(&host_profile));
    }
    arguments.extend(directories.iter().map(|directory| format!("-Ldependency={}", directory.display())));
    arguments
}

/// The target triple, and the same profile's directory for the host. `None` without `--target`.
fn split_target(profile: &Path) -> Option<(String, PathBuf)> {
    let parent = profile.parent()?;
    let triples = Command::new("rustc").args(["--print", "target-list"]).output().unwrap().stdout;
    let triples = String::from_utf8(triples).unwrap();
    let triple = triples.lines().find(|triple| parent.ends_with(triple))?;
    Some((triple.to_owned(), parent.with_file_name(profile.file_name()?)))
}

/// The directories that may have libraries, in both layouts.
fn output_directories(profile: &Path) -> Vec<PathBuf> {
    let units = entries(&profile.join("build")).into_iter().flat_map(|package| entries(&package));
    let all = units.map(|unit| unit.join("out")).chain([profile.join("deps")]);
    all.filter(|directory| directory.is_dir()).collect()
}

/// The library that this test was built with: the newest that is older than the test. Cargo may build others meanwhile,
/// for other features or packages.
fn library(directories: &[PathBuf]) -> PathBuf {
    let built_at = |path: &PathBuf| -> SystemTime { fs::metadata(path).unwrap().modified().unwrap() };
    let test_built_at = built_at(&this_test());
    let libraries = own_libraries(directories).filter(|path| built_at(path) <= test_built_at);
    libraries.max_by_key(built_at).expect("the library is built")
}

/// The builds of this workspace's library. Earlier releases share the directory, but Cargo names their sources by other
/// paths.
fn own_libraries(directories: &[PathBuf]) -> impl Iterator<Item = PathBuf> {
    directories.iter().flat_map(|directory| entries(directory)).filter(|path| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let hash = name.strip_prefix("liblockattr-").and_then(|rest| rest.strip_suffix(".rlib"));
        let sources =
            hash.and_then(|hash| fs::read_to_string(path.with_file_name(format!("lockattr-{hash}.d"))).ok());
        sources.is_some_and(|sources| sources.replace('\\', "/").contains(" src/lib.rs"))
    })
}

/// Empty if `directory` is missing, or is a file.
fn entries(directory: &Path) -> Vec<PathBuf> {
    fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path()).collect()
}

#[test]
fn both_layouts_are_searched_with_and_without_a_target() {
    let root = tempfile::tempdir().unwrap();
    let triple = "x86_64-unknown-linux-musl";
    for (layout, outputs) in [("old", "deps"), ("new", "build/lockattr/0123/out")] {
        let host = root.path().join(layout).join("release");
        let cross = root.path().join(layout).join(triple).join("release");
        for profile in [&host, &cross] {
            let outputs = profile.join(outputs);
            fs::create_dir_all(&outputs).unwrap();
            assert_eq!(&profile_directory(&outputs.join("it-0123")), profile);
            assert_eq!(output_directories(profile), [outputs]);
        }
        assert_eq!(split_target(&host), None);
        assert_eq!(split_target(&cross), Some((triple.to_owned(), host)));
    }
}

#[test]
fn an_earlier_release_is_not_linked_in_either_layout() {
    for outputs in ["deps", "build/lockattr/HASH/out"] {
        let profile = tempfile::tempdir().unwrap();
        let build = |hash: &str, source: &str| {
            let outputs = profile.path().join(outputs.replace("HASH", hash));
            let library = outputs.join(format!("liblockattr-{hash}.rlib"));
            fs::create_dir_all(&outputs).unwrap();
            fs::write(&library, "").unwrap();
            fs::write(
                outputs.join(format!("lockattr-{hash}.d")),
                format!("{}: {source}\n", library.display()),
            )
            .unwrap();
            library
        };
        let own = build("01", "/checkout/clippy.toml src/lib.rs");
        build("02", "/checkout/target/versions/e01868d7/src/lib.rs");

        let found: Vec<PathBuf> = own_libraries(&output_directories(profile.path())).collect();
        assert_eq!(found, [own]);
    }
}
