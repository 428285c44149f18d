//! Key templates: splits `"account:{id}"` into literal texts and placeholders.
//!
//! Invariant: different values never render the same key. So placeholders must not be adjacent, and the text between
//! two must not start with `%`, the escape character.

use syn::ext::IdentExt as _;
use syn::parse::Parser as _;

/// A template: literal texts that alternate with placeholders.
pub(crate) struct Template {
    /// The literal parts around the placeholders. There is one more of these than of `placeholders`.
    pub(crate) texts: Vec<String>,
    pub(crate) placeholders: Vec<Placeholder>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    Key,
    /// Only people read a label, so it may be ambiguous, and differ between builds.
    Label,
}

/// A placeholder such as `{order.items.0:x}`: a root (`order`), a path of fields, and a format spec (`x`).
pub(crate) struct Placeholder {
    pub(crate) root: PlaceholderRoot,
    pub(crate) fields: Vec<PlaceholderField>,
    /// The format spec after the colon.
    pub(crate) spec: String,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum PlaceholderRoot {
    SelfValue,
    Name(String),
    Position(usize),
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum PlaceholderField {
    Name(String),
    Index(u32),
}

impl Template {
    /// Parses a template and returns all of its errors. The valid placeholders are returned even if there are errors.
    pub(crate) fn parse_and_collect_errors(text: &str, purpose: Purpose) -> (Self, Vec<String>) {
        let noun = if purpose == Purpose::Key { "key" } else { "label" };
        let mut errors = Vec::new();

        if text.is_empty() {
            errors.push(format!("the {noun} is empty; use a name such as `\"account:{{id}}\"`"));
        }
        if let Some(control) = text.chars().find(|c| c.is_control()) {
            errors.push(format!("the {noun} contains the control character {control:?}; remove it"));
        }

        let (texts, inside) = split_literals_and_placeholders(text, &mut errors);
        let placeholders: Vec<_> = inside
            .iter()
            .filter_map(|inside| {
                Placeholder::parse(inside, purpose).map_err(|message| errors.push(message)).ok()
            })
            .collect();

        if purpose == Purpose::Label {
            return (Self { texts, placeholders }, errors);
        }

        for (i, between) in texts.iter().enumerate().skip(1).take(inside.len().saturating_sub(1)) {
            let (left, right) = (&inside[i - 1], &inside[i]);
            if between.is_empty() {
                errors.push(format!(
                    "adjacent placeholders `{{{left}}}` and `{{{right}}}` make the key ambiguous; add a separator: \
                     `{{{left}}}:{{{right}}}`"
                ));
            } else if between.starts_with('%') {
                errors.push(format!(
                    "the separator between `{{{left}}}` and `{{{right}}}` starts with `%`, which is ambiguous with \
                     percent-encoded values; use another character, such as `:`"
                ));
            }
        }

        (Self { texts, placeholders }, errors)
    }

    /// The first character of each literal text that lies between two placeholders. These characters are
    /// percent-encoded in placeholder values, so that different values cannot render the same key.
    pub(crate) fn separator_chars(&self) -> String {
        let between = self.texts.iter().skip(1).take(self.placeholders.len().saturating_sub(1));
        let mut separators: Vec<char> = between.filter_map(|text| text.chars().next()).collect();
        separators.sort_unstable();
        separators.dedup();
        separators.into_iter().collect()
    }
}

/// Splits a template into its literal texts and the unparsed contents of its placeholders, in that order.
fn split_literals_and_placeholders(text: &str, errors: &mut Vec<String>) -> (Vec<String>, Vec<String>) {
    let (mut texts, mut inside) = (vec![String::new()], Vec::new());
    let mut rest = text;
    while let Some(at) = rest.find(['{', '}']) {
        let (before, from) = rest.split_at(at);
        let mut push = |more: &str| texts.last_mut().into_iter().for_each(|text| text.push_str(more));
        push(before);

        if let Some(after) = from.strip_prefix("{{") {
            push("{");
            rest = after;
        } else if let Some(after) = from.strip_prefix("}}") {
            push("}");
            rest = after;
        } else if let Some(after) = from.strip_prefix('}') {
            errors.push("unmatched `}` in key template; use `}}` for a literal brace".to_owned());
            rest = after;
        } else {
            let after = &from[1..];
            match after.find(['{', '}']) {
                Some(end) if after[end..].starts_with('}') => {
                    inside.push(after[..end].to_owned());
                    texts.push(String::new());
                    rest = &after[end + 1..];
                }
                end => {
                    let shown = &after[..end.unwrap_or(after.len())];
                    errors.push(format!(
                        "unclosed placeholder `{{{shown}` in key template; use `{{{}}}`, or `{{{{` for a literal \
                         brace",
                        shown.trim()
                    ));
                    rest = &after[end.unwrap_or(after.len())..];
                }
            }
        }
    }

    texts.last_mut().into_iter().for_each(|text| text.push_str(rest));
    (texts, inside)
}

impl Placeholder {
    fn parse(inside: &str, purpose: Purpose) -> Result<Self, String> {
        let (path, spec) = inside.split_once(':').unwrap_or((inside, ""));
        let bare = path.trim();

        if bare.is_empty() {
            return Err(format!(
                "missing name in placeholder `{{{inside}}}`; name an argument, such as `{{id}}`"
            ));
        }
        if bare != path {
            return Err(format!(
                "unexpected whitespace in placeholder `{{{inside}}}`; write `{{{}}}`",
                inside.trim()
            ));
        }
        if bare.split('.').any(|part| part.starts_with("r#")) {
            return Err(format!(
                "unexpected `r#` in placeholder `{{{inside}}}`; write `{{{}}}`",
                inside.replace("r#", "")
            ));
        }

        let mut parts = bare.split('.');
        let root = parts.next().and_then(PlaceholderRoot::parse);
        let fields: Option<Vec<_>> = parts.map(PlaceholderField::parse).collect();
        let (Some(root), Some(fields)) = (root, fields) else {
            return Err(format!(
                "expected a name or field path in placeholder, found `{bare}`; use an expression instead, such as \
                 `{{ let n = ..; lockattr::key!(\"job:{{n}}\") }}`"
            ));
        };

        check_format_spec(inside, spec, purpose)?;
        Ok(Self { root, fields, spec: spec.to_owned() })
    }
}

impl PlaceholderRoot {
    fn parse(text: &str) -> Option<Self> {
        if text == "self" {
            return Some(Self::SelfValue);
        }
        if let Some(position) = parse_tuple_index(text) {
            return usize::try_from(position).ok().map(Self::Position);
        }
        is_identifier(text).then(|| Self::Name(text.to_owned()))
    }
}

impl PlaceholderField {
    fn parse(text: &str) -> Option<Self> {
        parse_tuple_index(text)
            .map(Self::Index)
            .or_else(|| is_identifier(text).then(|| Self::Name(text.to_owned())))
    }
}

/// Parses a tuple index: decimal, without a sign or a leading zero.
fn parse_tuple_index(text: &str) -> Option<u32> {
    let number: u32 = text.parse().ok()?;
    (number.to_string() == text).then_some(number)
}

fn is_identifier(text: &str) -> bool {
    let plain = text.chars().all(|c| c == '_' || c.is_alphanumeric())
        && !text.starts_with(|c: char| c.is_ascii_digit())
        && !matches!(text, "_" | "self" | "Self" | "super" | "crate");
    plain && syn::Ident::parse_any.parse_str(text).is_ok_and(|ident| ident == text)
}

/// Checks a format spec by the rules of `std::fmt`, without those forms that would make the key depend on
/// another argument or on the build.
fn check_format_spec(inside: &str, spec: &str, purpose: Purpose) -> Result<(), String> {
    if spec.contains('$') || spec.contains(".*") {
        return Err(format!(
            "dynamic width or precision in `{{{inside}}}` is not supported; use a literal number, or an \
             expression"
        ));
    }

    let mut rest = spec;
    let mut chars = spec.chars();
    let (first, second) = (chars.next(), chars.next());
    if second.is_some_and(|c| "<^>".contains(c)) {
        rest = &spec[first.map_or(0, char::len_utf8) + 1..];
    } else if first.is_some_and(|c| "<^>".contains(c)) {
        rest = &spec[1..];
    }
    rest = rest.trim_prefix(['+', '-']);
    rest = rest.trim_prefix('#');

    let digits = |text: &str| text.len() - text.trim_start_matches(|c: char| c.is_ascii_digit()).len();
    let mut numbers = vec![&rest[..digits(rest)]];
    rest = &rest[digits(rest)..];
    if let Some(precision) = rest.strip_prefix('.') {
        let end = digits(precision);
        if end == 0 {
            return Err(format!("missing precision after `.` in placeholder `{{{inside}}}`"));
        }
        numbers.push(&precision[..end]);
        rest = &precision[end..];
    }

    if numbers.iter().any(|number| !number.is_empty() && number.parse::<u16>().is_err()) {
        return Err(format!("width or precision in placeholder `{{{inside}}}` exceeds 65535"));
    }

    match rest {
        "" | "x" | "X" | "o" | "b" | "e" | "E" => Ok(()),
        "?" | "x?" | "X?" | "p" if purpose == Purpose::Label => Ok(()),
        "?" | "x?" | "X?" => Err(format!(
            "`{{{inside}}}` uses `Debug`, whose output may change between builds and break mutual exclusion; use \
             `Display`, or an expression with stable output"
        )),
        "p" => Err(format!(
            "`{{{inside}}}` formats an address, which differs between processes; use a stable identifier"
        )),
        other => Err(format!("unknown format trait `{other}` in placeholder `{{{inside}}}`")),
    }
}

#[cfg(test)]
mod tests;
