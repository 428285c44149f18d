//! Key templates: no panic, a stable round trip, and a separator between any two placeholders.
#![no_main]

// A proc-macro crate can export only macros.
#[path = "../../lockattr-macros/src"]
mod macros {
    pub(crate) mod key;
}

use macros::key::{PlaceholderField, PlaceholderRoot, Purpose, Template};

libfuzzer_sys::fuzz_target!(|text: &str| {
    let (template, errors) = Template::parse_and_collect_errors(text, Purpose::Key);
    let separators = template.separator_chars();
    if !errors.is_empty() {
        return;
    }
    assert_eq!(template.texts.len(), template.placeholders.len() + 1);
    if let [_, between @ .., _] = &template.texts[..] {
        assert!(between.iter().all(|text| text.starts_with(|c| c != '%' && separators.contains(c))));
    }
    let canonical = print(&template);
    // `{id}` is printed as `{id:}`.
    assert_eq!(canonical.replace(":}", "}"), text.replace(":}", "}"));
    let (reparsed, errors) = Template::parse_and_collect_errors(&canonical, Purpose::Key);
    assert_eq!((print(&reparsed), errors), (canonical, Vec::new()));
});

fn print(template: &Template) -> String {
    let mut texts = template.texts.iter().map(|text| text.replace('{', "{{").replace('}', "}}"));
    let mut printed = texts.next().unwrap_or_default();
    for (placeholder, text) in template.placeholders.iter().zip(texts) {
        let mut path = vec![match &placeholder.root {
            PlaceholderRoot::SelfValue => "self".to_owned(),
            PlaceholderRoot::Name(name) => name.clone(),
            PlaceholderRoot::Position(position) => position.to_string(),
        }];
        path.extend(placeholder.fields.iter().map(|field| match field {
            PlaceholderField::Name(name) => name.clone(),
            PlaceholderField::Index(index) => index.to_string(),
        }));
        printed += &format!("{{{}:{}}}{text}", path.join("."), placeholder.spec);
    }
    printed
}
