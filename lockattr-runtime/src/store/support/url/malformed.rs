//! Rejects the URLs that a driver would accept, but misread.

use super::{lowercase_name_without_separators, split};

/// Each parameter that a message names is compared with all others.
const MAX_PARAMETERS: usize = 100;

/// The normalized names of parameters that select the locks or protect the connection. So do lockattr's own, and all
/// that mention SSL or TLS.
const VITAL_PARAMETERS: [&str; 22] = [
    "ca", "cert", "channelbinding", "currentschema", "database", "db", "dbname", "gssencmode", "host",
    "hostaddr", "key", "keyprefix", "options", "port", "prefix", "replicas", "requireauth", "schema",
    "schemasearchpath", "searchpath", "service", "socket",
];

pub(crate) fn reject_malformed(url: &str) -> Result<(), String> {
    reject_unencoded_credentials(url)?;
    let (_, query) = split::at_query(url);
    if split::parameters(query).nth(MAX_PARAMETERS).is_some() {
        return Err(format!("the URL has more than {MAX_PARAMETERS} parameters"));
    }
    reject_second_query(query)
}

/// Rejects a URL whose password has an unencoded `/` or `#`. The username would be parsed as the host and the
/// password's leading digits as the port, and error messages show both.
///
/// Such a URL has an `@` after the apparent host. A database name may contain an `@` too, so the `@` counts only if a
/// `#` precedes it, or a `/` or `:` follows it.
fn reject_unencoded_credentials(url: &str) -> Result<(), String> {
    let (_, location) = url.split_once("://").unwrap_or_default();
    let (location, _) = split::at_query(location);
    let (host, rest) = location.split_at(location.find(['/', '#']).unwrap_or(location.len()));
    let is_cut = match rest.split_once('@') {
        Some((before, after)) => before.contains('#') || after.contains(['/', ':']),
        None => false,
    };
    if is_cut && !host.is_empty() && !host.ends_with('@') {
        return Err(
            "the URL's username or password contains `/` or `#`; encode them as `%2F` and `%23`".to_owned()
        );
    }
    Ok(())
}

/// Rejects a vital setting that a script has appended as `?name=value`, although the URL already had a query.
fn reject_second_query(query: &str) -> Result<(), String> {
    let is_vital = |setting: &str| {
        let name = lowercase_name_without_separators(setting.split_once('=').unwrap_or_default().0);
        ["lockattr", "ssl", "tls"].iter().any(|word| name.contains(word))
            || VITAL_PARAMETERS.contains(&&*name)
    };
    let hides_setting = |(name, value): &(&str, &str)| {
        !lowercase_name_without_separators(name).ends_with("password")
            && value.split('?').skip(1).any(is_vital)
    };
    let Some((name, _)) = split::parameters_with_values(query).find(hides_setting) else { return Ok(()) };
    Err(format!(
        "the value of {} contains a second `?`, so the setting after it has no effect; remove that setting to keep the \
         locks where they are, or use `&`, and if that selects other locks, stop all processes first",
        split::describe_parameter(query, name)
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_that_would_parse_as_a_port_is_rejected() {
        for url in [
            "x://ann:12/34@host/app", "x://ann:12/34@host:5432", "x://ann:12#34@host",
            "x://ann:12#3/4@host/app?a=b", "x://ann:p@ss/12@host/app",
        ] {
            let why = reject_unencoded_credentials(url).unwrap_err();
            assert!(why.contains("%2F") && !why.contains("12"), "{url}: {why}");
        }
        for url in
            ["x://host:1/my@app", "x://ann:pw@/run/a@b/c", "x:///run/a@b/c", "x://host/a?b=/c@d/", "x://"]
        {
            assert_eq!(reject_unencoded_credentials(url), Ok(()), "{url}");
        }
    }

    #[test]
    fn a_vital_setting_after_a_second_question_mark_is_rejected() {
        for setting in
            ["lockattr_table=hunter2", "sslmode=verify-full", "ssl=true", "search_path=a", "Ssl-Ca=a", "db=2"]
        {
            let why = reject_malformed(&format!("x://y?application_name=a?{setting}")).unwrap_err();
            assert!(
                why.contains("`application_name=`") && why.contains("`&`") && !why.contains("hunter2"),
                "{why}"
            );
        }
        for query in ["a=why?", "a=b?connect_timeout=5", "a=use?ssl", "password=a?ssl=b", "a=b%3Fssl=true"] {
            assert_eq!(reject_malformed(&format!("x://y?{query}")), Ok(()), "{query}");
        }
    }

    #[test]
    fn the_number_of_parameters_is_limited() {
        let check = |count| reject_malformed(&format!("x://y?{}", "a=b&".repeat(count)));
        assert_eq!(check(100), Ok(()));
        assert_eq!(check(101).unwrap_err(), "the URL has more than 100 parameters");
    }
}
