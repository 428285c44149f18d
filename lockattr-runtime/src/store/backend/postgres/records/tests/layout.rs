//! Breaks a statement into lines. It changes nothing but the spaces between words, unlike a formatter.

const CLAUSES: [&str; 17] = [
    "select", "from", "where", "insert", "update", "delete", "set", "values", "on", "returning", "union",
    "order", "for", "offset", "limit", "left", "with",
];

/// Starts a line for each clause, and for each condition and item of a clause. Indents by the depth of parentheses.
pub(super) fn one_clause_per_line(sql: &str) -> String {
    let mut text = String::new();
    // For each open parenthesis, whether it has a query, rather than a list or an expression.
    let mut parentheses: Vec<bool> = Vec::new();
    let mut quote: Option<char> = None;
    let mut previous = "";

    for word in sql.split_whitespace() {
        let is_in_query = quote.is_none() && parentheses.last().is_none_or(|is_query| *is_query);
        let is_clause =
            is_in_query && CLAUSES.contains(&word) && !matches!(previous, "distinct" | "key" | "do");
        let is_query = quote.is_none() && opens_query(word);
        let is_item = is_in_query && (previous.ends_with(',') || matches!(word, "and" | "then" | "else"));

        if is_clause || is_query || is_item {
            text.push('\n');
            text.push_str(&"    ".repeat(parentheses.len()));
            text.push_str(if is_clause { "" } else { "  " });
        } else {
            text.push(' ');
        }
        text.push_str(word);

        for (index, character) in word.char_indices() {
            match (quote, character) {
                (None, '\'' | '"') => quote = Some(character),
                (None, '(') => parentheses.push(opens_query(&word[index..])),
                (None, ')') => _ = parentheses.pop(),
                (Some(open), _) if open == character => quote = None,
                _ => {}
            }
        }
        previous = word;
    }

    format!("{}\n", text.trim_start())
}

fn opens_query(text: &str) -> bool {
    text.strip_prefix('(').is_some_and(|word| CLAUSES.contains(&word))
}
