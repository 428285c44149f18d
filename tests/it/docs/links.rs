//! The links between pages, in the repository and in rustdoc.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::{pages, read, root};

/// The text without its code blocks, where brackets are not links.
fn strip_code_blocks(text: &str) -> String {
    let mut is_code = false;
    let mut lines = Vec::new();
    for line in text.lines() {
        if line.trim_start().starts_with("```") {
            is_code = !is_code;
        } else if !is_code {
            lines.push(line);
        }
    }
    lines.join("\n")
}

/// The targets of all inline links and link reference definitions.
fn link_targets(text: &str) -> Vec<String> {
    let prose = strip_code_blocks(text);
    let inline = prose.split("](").skip(1).filter_map(|rest| rest.split(')').next());
    let defined = prose
        .lines()
        .filter(|line| line.starts_with('['))
        .filter_map(|line| line.split_once("]: ").map(|(_, target)| target));
    inline.chain(defined).map(str::to_owned).collect()
}

/// The URL fragment that links to a heading.
fn anchor(heading: &str) -> String {
    let kept = heading.trim_start_matches('#').trim().chars().filter_map(|c| match c {
        ' ' => Some('-'),
        c if c.is_alphanumeric() || c == '-' || c == '_' => Some(c.to_ascii_lowercase()),
        _ => None,
    });
    kept.collect()
}

/// Describes the link if it is broken. URLs and links to API items are not checked.
fn check_link(page: &Path, target: &str) -> Option<String> {
    let is_item = !target.contains(['.', '/', '#']);
    if target.contains("://") || target.contains("::") || is_item {
        return None;
    }
    let (file, heading) = target.split_once('#').unwrap_or((target, ""));
    let path = if file.is_empty() { page.to_owned() } else { page.parent().unwrap().join(file) };
    let is_there = path.exists()
        && (heading.is_empty()
            || strip_code_blocks(&read(&path))
                .lines()
                .any(|line| line.starts_with('#') && anchor(line) == heading));
    (!is_there).then(|| format!("{} links to {target}", page.display()))
}

#[test]
fn every_relative_link_leads_to_a_file_and_its_heading() {
    let dead: Vec<_> = pages()
        .iter()
        .flat_map(|page| link_targets(&read(page)).into_iter().filter_map(|target| check_link(page, &target)))
        .collect();
    assert!(dead.is_empty(), "{dead:#?}");
}

/// crates.io would resolve them against the crate's folder in the repository.
#[test]
fn the_cli_readme_has_no_relative_links() {
    let links = link_targets(&read(&root().join("lockattr-cli/README.md")));

    assert!(!links.is_empty());
    assert!(links.iter().all(|link| link.starts_with("https://")), "{links:?}");
}

#[test]
fn a_dead_link_is_found() {
    let page = root().join("README.md");
    let text = "[a](docs/none.md) [b](docs/guide/concepts.md#none)\n```\n[c](none.md)\n```\n\n[d]: none.md\n[e]: docs/guide/concepts.md#choosing-timeouts\n";
    let found: Vec<_> =
        link_targets(text).into_iter().filter(|target| check_link(&page, target).is_some()).collect();
    assert_eq!(found, ["docs/none.md", "docs/guide/concepts.md#none", "none.md"]);
}

/// Maps each page that rustdoc renders to its path there.
fn rustdoc_pages() -> BTreeMap<PathBuf, String> {
    let mut pages = vec![
        ("src/front.md", "crate".to_owned()),
        ("docs/README.md", "crate::guide".to_owned()),
        ("src/distributed_lock.md", "macro@crate::distributed_lock".to_owned()),
    ];
    let guide = read(&root().join("src/guide.rs"));
    let mut parents = vec!["crate::guide"];
    for line in guide.split_once("\npages! {").unwrap().1.lines().map(str::trim) {
        if let Some((name, rest)) = line.split_once(": \"") {
            pages.push((rest.split_once('"').unwrap().0, format!("{}::{name}", parents.join("::"))));
            if line.ends_with('{') {
                parents.push(name);
            }
        } else if let Some(name) = line.strip_suffix(" {") {
            parents.push(name);
        } else if line == "}" {
            parents.pop();
        }
    }
    pages.into_iter().map(|(file, path)| (root().join(file).canonicalize().unwrap(), path)).collect()
}

#[test]
fn every_page_is_rendered_by_rustdoc() {
    let rendered = rustdoc_pages();
    for page in pages().iter().filter(|page| page.starts_with(root().join("docs"))) {
        assert!(
            rendered.contains_key(&page.canonicalize().unwrap()),
            "add {} to src/guide.rs",
            page.display()
        );
    }
}

#[test]
fn links_reach_the_same_page_in_the_repository_and_in_rustdoc() {
    let rendered = rustdoc_pages();
    let links = read(&root().join("src/guide/links.md"));
    for page in rendered.keys() {
        let (name, text) = (page.display(), strip_code_blocks(&read(page)));
        for target in text.split("](").skip(1).filter_map(|rest| rest.split(')').next()) {
            let is_page = target.contains(".md") && !target.contains("://");
            assert!(
                !is_page,
                "{name}: rustdoc cannot follow ({target}); use a label from src/guide/links.md"
            );
        }
        for (label, _) in links.lines().filter_map(|line| line.split_once(": ")) {
            let is_used = text.split('`').step_by(2).any(|text| text.contains(label));
            assert!(!is_used || text.contains(&format!("\n{label}: ")), "{name}: define {label} at the end");
        }
        for (label, target) in text.lines().filter_map(|line| line.strip_prefix('[')?.split_once("]: ")) {
            if !target.contains(".md") || target.contains("://") {
                continue;
            }
            let (file, anchor) = target.split_at(target.find('#').unwrap_or(target.len()));
            let file = page.parent().unwrap().join(file).canonicalize().ok();
            let path = file.and_then(|file| rendered.get(&file));
            let path = path.unwrap_or_else(|| panic!("{name}: {target} is not in src/guide.rs"));
            let expected = format!("[{label}]: {path}{anchor}");
            assert!(
                links.lines().any(|line| line == expected),
                "{name}: src/guide/links.md needs `{expected}`"
            );
        }
    }
}

#[test]
fn rustdoc_embeds_the_current_version_of_every_image() {
    let guide = read(&root().join("src/guide.rs"));
    let mut images = Vec::new();
    for page in pages() {
        let text = strip_code_blocks(&read(&page));
        let linked = text.split("![").skip(1).filter_map(|rest| Some(rest.split_once(']')?.1));
        for target in linked {
            let label = target.split_inclusive(']').next().unwrap();
            let file = text.lines().find_map(|line| line.strip_prefix(label)?.strip_prefix(": "));
            let file = file.unwrap_or_else(|| {
                panic!("{}: rustdoc cannot show an image without a label", page.display())
            });
            images.push(page.with_file_name(file));
        }
    }
    assert_ne!(images.len(), 0);
    for image in images {
        let link = image.with_extension("link");
        let encoded = data_encoding::BASE64.encode(read(&image).as_bytes());
        assert!(
            read(&link).ends_with(&format!(",{encoded}\n")),
            "{} is outdated; it must end with the image in Base64",
            link.display()
        );
        let path = link.strip_prefix(root()).unwrap().to_string_lossy().replace('\\', "/");
        assert!(guide.contains(&path), "add {path} to src/guide.rs");
    }
}

/// Otherwise the API documentation cannot be built from the package.
#[test]
fn the_package_includes_the_guide_pages() {
    let output = Command::new(env!("CARGO"))
        .args(["package", "--package", "lockattr", "--list", "--allow-dirty", "--offline"])
        .current_dir(root())
        .output()
        .expect("cargo starts");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let files = String::from_utf8_lossy(&output.stdout).replace('\\', "/");
    let guide = read(&root().join("src/guide.rs"));
    let paths = guide.split('"').map(|text| text.trim_start_matches("../"));
    let pages: Vec<_> = paths.filter(|text| text.starts_with("docs/")).collect();
    assert!(pages.len() > 8, "{pages:?}");
    for page in pages {
        assert!(files.lines().any(|file| file == page), "{page} is not in the package: {files}");
    }
}

/// The repository cannot follow a link to an API item, so each needs a label that leads to the item's source there.
#[test]
fn the_attributes_links_to_items_also_work_in_the_repository() {
    let text = strip_code_blocks(&read(&root().join("src/distributed_lock.md")));
    let items = read(&root().join("src/guide/items.md"));
    for target in link_targets(&text) {
        assert!(target.starts_with(['#', '.']) || target.starts_with("https:"), "{target}");
    }
    for (name, rest) in text.split("[`").skip(1).filter_map(|rest| rest.split_once(']')) {
        let definition = format!("[`{name}]: ");
        assert!(
            rest.starts_with(['(', '[']) || text.contains(&definition) && items.contains(&definition),
            "{definition}"
        );
    }
}
