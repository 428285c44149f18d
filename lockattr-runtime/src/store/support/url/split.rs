//! Splits a URL into its parts, without decoding or validating them.
//!
//! The caller decides whether `#` starts a fragment: in etcd and ZooKeeper URLs it is an ordinary character.

/// The text before the first `?`, and the text after it.
pub(crate) fn at_query(url: &str) -> (&str, &str) {
    url.split_once('?').unwrap_or((url, ""))
}

/// The name and value of each non-empty parameter in `query`. The value is `None` if the parameter has no `=`.
pub(crate) fn parameters(query: &str) -> impl DoubleEndedIterator<Item = (&str, Option<&str>)> {
    let parts = query.split('&').filter(|part| !part.is_empty());
    parts.map(|part| part.split_once('=').map_or((part, None), |(name, value)| (name, Some(value))))
}

/// Whether what looks like the parameter `name` of `query` may really be part of a password with an unencoded `?` or
/// `&`. If so, `name` must not appear in any message or log.
pub(crate) fn may_be_password(query: &str, name: &str) -> bool {
    let mut earlier = parameters(query).map(|(other, _)| other).take_while(|other| *other != name);
    query.find(name).is_none_or(|at| query[at..].contains('@'))
        || earlier.any(|other| super::lowercase_name_without_separators(other).contains("pass"))
}

/// Formats a parameter name for an error message, as a space followed by `` `name=` ``. Returns an empty string if the
/// name may be part of a password.
pub(crate) fn quoted_name_unless_password(query: &str, name: &str) -> String {
    if may_be_password(query, name) { String::new() } else { format!(" `{}=`", name.escape_debug()) }
}

/// Names a parameter of `query` for an error, unless it may be part of a password.
pub(crate) fn describe_parameter(query: &str, name: &str) -> String {
    match quoted_name_unless_password(query, name) {
        quoted if quoted.is_empty() => "a URL parameter".to_owned(),
        quoted => format!("the URL parameter{quoted}"),
    }
}

/// The parameters that have a value.
pub(crate) fn parameters_with_values(query: &str) -> impl DoubleEndedIterator<Item = (&str, &str)> {
    parameters(query).filter_map(|(name, value)| Some((name, value?)))
}

/// Splits `user:password@host1,host2/path` into the login with its `@`, at least one host, and the path.
pub(crate) fn into_login_hosts_and_path(location: &str) -> (&str, impl Iterator<Item = &str> + Clone, &str) {
    let (authority, path) = location.split_once('/').unwrap_or((location, ""));
    let (login, hosts) = authority.split_at(authority.rfind('@').map_or(0, |at| at + 1));
    (login, hosts.split(','), path)
}
