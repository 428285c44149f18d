use super::*;

fn parse_valid(template: &str) -> Template {
    let (parsed, wrong) = Template::parse_and_collect_errors(template, Purpose::Key);
    assert!(wrong.is_empty(), "{template}: {wrong:?}");
    parsed
}

fn texts(template: &str) -> Vec<String> {
    parse_valid(template).texts
}

fn parse_errors(template: &str) -> String {
    Template::parse_and_collect_errors(template, Purpose::Key).1.join("\n")
}

#[test]
fn parses_texts_and_placeholders() {
    let template = parse_valid("{{u:{id}}}:{self.a.0:03}-{1}");
    assert_eq!(template.texts, ["{u:", "}:", "-", ""]);
    let roots: Vec<_> = template.placeholders.iter().map(|placeholder| placeholder.root.clone()).collect();
    assert_eq!(
        roots,
        [PlaceholderRoot::Name("id".to_owned()), PlaceholderRoot::SelfValue, PlaceholderRoot::Position(1)]
    );
    assert_eq!(
        template.placeholders[1].fields,
        [PlaceholderField::Name("a".to_owned()), PlaceholderField::Index(0)]
    );
    assert_eq!(template.placeholders[1].spec, "03");
    assert_eq!(template.separator_chars(), "-}");
}

#[test]
fn a_template_needs_no_placeholder() {
    assert_eq!(texts("nightly"), ["nightly"]);
    assert_eq!(texts("{{}}"), ["{}"]);
    assert_eq!(texts("größe:{größe}"), ["größe:", ""]);
}

#[test]
fn each_invalid_template_gets_a_specific_error() {
    for (template, expected) in [
        ("", "empty"),
        ("a\n", "control character"),
        ("a:{id", "unclosed placeholder"),
        ("a:{id{b}", "unclosed placeholder"),
        ("a:id}", "unmatched `}`"),
        ("{}", "missing name"),
        ("{:03}", "missing name"),
        ("{ id }", "write `{id}`"),
        ("{r#type}", "write `{type}`"),
        ("{ids[0]}", "use an expression"),
        ("{id!r}", "expected a name or field path"),
        ("{a..b}", "expected a name or field path"),
        ("{a.}", "expected a name or field path"),
        ("{Self}", "expected a name or field path"),
        ("{00}", "expected a name or field path"),
        ("{99999999999}", "expected a name or field path"),
        ("{a}{b}", "add a separator"),
        ("{a}%{b}", "starts with `%`"),
        ("{id:w$}", "dynamic width or precision"),
        ("{id:.*}", "dynamic width or precision"),
        ("{id:?}", "may change between builds"),
        ("{id:#x?}", "may change between builds"),
        ("{id:p}", "address"),
        ("{id:zz}", "unknown format trait `zz`"),
        ("{id:.}", "missing precision"),
        ("{id:99999}", "exceeds 65535"),
    ] {
        assert!(parse_errors(template).contains(expected), "{template}: {}", parse_errors(template));
    }
}

#[test]
fn all_errors_of_one_template_are_collected() {
    let (template, wrong) = Template::parse_and_collect_errors("{ a }:{b:?}{c}:{d", Purpose::Key);
    assert_eq!(wrong.len(), 4, "{wrong:?}");
    assert_eq!(template.placeholders.len(), 1);
}

#[test]
fn std_format_specs_are_accepted() {
    for spec in ["", "5", "<5", "*<5", "^+#08.3", ">", "-", "#x", "e", ".2", "é^10"] {
        texts(&format!("{{x:{spec}}}"));
    }
}
