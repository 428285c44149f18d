//! Strips other clients' parameters that have no effect on locks, such as timeouts and pool sizes.

use std::borrow::Cow;

use super::{lowercase_name_without_separators, warn_about_ignored_parameters};

/// Removes the parameters whose normalized names match `is_irrelevant`, and logs a warning that names them.
pub(crate) fn strip_and_warn_about_parameters(
    url: &str,
    is_irrelevant: impl Fn(&str) -> bool,
) -> Cow<'_, str> {
    let Some((base, rest)) = url.split_once('?') else { return url.into() };
    let (query, fragment) = rest.split_at(rest.find('#').unwrap_or(rest.len()));
    let is_ignored = |pair: &&str| {
        pair.split_once('=').is_some_and(|(name, _)| is_irrelevant(&lowercase_name_without_separators(name)))
    };
    let (ignored, kept): (Vec<&str>, Vec<_>) = query.split('&').partition(is_ignored);
    // If an `@` follows the `?`, the apparent query is probably part of an unencoded password, so leave the URL
    // unchanged.
    if ignored.is_empty() || rest.contains('@') {
        return url.into();
    }
    warn_about_ignored_parameters(rest, ignored.iter().filter_map(|pair| pair.split('=').next()));
    let separator = if kept.is_empty() { "" } else { "?" };
    format!("{base}{separator}{}{fragment}", kept.join("&")).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_irrelevant_parameters_are_stripped() {
        for (url, expected) in [
            ("x://y", "x://y"),
            ("x://y?a=b#c", "x://y?a=b#c"),
            ("x://y?Pool_Size=3#c", "x://y#c"),
            ("x://y?a=b&poolSize=3&c=d", "x://y?a=b&c=d"),
            ("x://y?poolsize", "x://y?poolsize"),
            ("x://u:p?poolsize=3#a@y", "x://u:p?poolsize=3#a@y"),
            ("x://y?pass=a&poolsize=3", "x://y?pass=a"),
        ] {
            assert_eq!(strip_and_warn_about_parameters(url, |name| name == "poolsize"), expected);
        }
    }
}
