//! The keys of the plan: templates with their names resolved, and expressions.

use proc_macro2::{Ident, Span, TokenStream};
use quote::{ToTokens, quote};
use syn::{Expr, ExprMacro, Index, LitStr};

use crate::attr::{Arg, Args, Value};
use crate::diag::Errors;
use crate::key::{PlaceholderField, PlaceholderRoot, Purpose, Template};
use crate::names::ArgumentScope;
use crate::value::{self, split_while};

/// One key, or an expression that yields several.
pub(crate) enum KeySource {
    Template {
        /// The literal as it was written.
        literal: LitStr,
        rendered: ResolvedTemplate,
        /// The arguments that its placeholders read.
        names: Vec<String>,
    },
    Expr {
        expr: Expr,
        source: String,
    },
    Iterable {
        expr: Expr,
        source: String,
        /// Whether `expr` is a place expression such as `self.ids`, which must be borrowed rather than moved.
        is_place: bool,
    },
}

/// A template's literal texts, and the values between them.
pub(crate) struct ResolvedTemplate {
    pub(crate) separators: String,
    pub(crate) texts: Vec<String>,
    /// The format spec and the expression of each value.
    pub(crate) values: Vec<(String, TokenStream)>,
}

pub(crate) fn parse_keys(args: &Args, names: &ArgumentScope<'_>, errors: &mut Errors) -> Vec<KeySource> {
    match (&args.key, &args.keys) {
        (Some(_), Some(keys)) => {
            errors.push_spanned(
                &keys.name,
                "`key` and `keys` are mutually exclusive; list every key in `keys`",
            );
        }
        (Some(Arg { value: Value::Expr(expr), .. }), None) => {
            return parse_key(expr, names, errors).into_iter().collect();
        }
        (None, Some(Arg { value: Value::Expr(expr), .. })) => return parse_key_list(expr, names, errors),
        (None, None) => {
            errors.push_at(Span::call_site(), "missing lock key; add one, such as `key = \"account:{id}\"`");
        }
        // An invalid value has already been reported.
        _ => {}
    }
    Vec::new()
}

/// The runtime function that warns of a fixed key with another language's placeholder, such as `#id`, `$id` or `%s`.
pub(super) fn warning(keys: &[KeySource], names: &ArgumentScope<'_>) -> Option<&'static str> {
    let names_argument =
        |rest: &str| names.get(split_while(rest, |c| c == '_' || c.is_alphanumeric()).0).is_some();
    let is_suspect = |text: &str| {
        text.split(['#', '$']).skip(1).any(names_argument)
            || text.split("%s").skip(1).any(|rest| !rest.starts_with(char::is_alphabetic))
    };

    keys.iter()
        .any(|key| matches!(key, KeySource::Template { rendered, .. } if rendered.values.is_empty() && is_suspect(&rendered.texts[0])))
        .then_some("warn_of_foreign_placeholder")
}

fn parse_key_list(expr: &Expr, names: &ArgumentScope<'_>, errors: &mut Errors) -> Vec<KeySource> {
    match value::unwrap_groups(expr) {
        Expr::Array(list) if list.elems.is_empty() => {
            errors.push_spanned(list, "`keys` is empty; add at least one key");
            Vec::new()
        }
        Expr::Array(list) => list.elems.iter().filter_map(|expr| parse_key(expr, names, errors)).collect(),
        Expr::Lit(literal) => {
            errors.push_spanned(
                literal,
                "`keys` expects a list such as `[\"account:{from}\", \"account:{to}\"]`; use `key` for a single key",
            );
            Vec::new()
        }
        place => {
            let is_place = is_place_expr(place);
            vec![KeySource::Iterable { expr: expr.clone(), source: source_text(expr), is_place }]
        }
    }
}

fn is_place_expr(expr: &Expr) -> bool {
    match value::unwrap_groups(expr) {
        Expr::Path(_) | Expr::Index(_) => true,
        Expr::Field(field) => is_place_expr(&field.base),
        Expr::Unary(unary) => matches!(unary.op, syn::UnOp::Deref(_)),
        _ => false,
    }
}

fn parse_key(expr: &Expr, names: &ArgumentScope<'_>, errors: &mut Errors) -> Option<KeySource> {
    match value::unwrap_groups(expr) {
        Expr::Lit(syn::ExprLit { lit: syn::Lit::Str(literal), .. }) => {
            parse_template_key(literal, names, errors)
        }
        Expr::Lit(literal) => {
            errors.push_spanned(
                literal,
                format!(
                    "invalid lock key `{}`; use a string such as `\"job:{}\"`",
                    literal.to_token_stream(),
                    literal.to_token_stream().to_string().trim_matches(['"', '\'', 'b'])
                ),
            );
            None
        }
        Expr::Macro(concat) if is_concat_with_braces(concat) => {
            errors.push_spanned(
                concat,
                "placeholders in `concat!` are not interpolated, so all calls would share one lock; use a single \
                 string literal",
            );
            None
        }
        _ => Some(KeySource::Expr { expr: expr.clone(), source: source_text(expr) }),
    }
}

/// Whether this is `concat!` with a brace in one of its literals.
fn is_concat_with_braces(concat: &ExprMacro) -> bool {
    let is_concat = concat.mac.path.segments.last().is_some_and(|last| last.ident == "concat");
    is_concat && concat.mac.tokens.clone().into_iter().any(|tree| tree.to_string().contains(['{', '}']))
}

fn source_text(expr: &Expr) -> String {
    expr.to_token_stream().to_string()
}

fn parse_template_key(literal: &LitStr, names: &ArgumentScope<'_>, errors: &mut Errors) -> Option<KeySource> {
    let mut used = Vec::new();
    let rendered = resolve_template(literal, Purpose::Key, errors, |root, errors| {
        let (name, ident) = names.resolve_placeholder_root(root, literal, errors)?;
        used.push(name);
        Some(ident)
    })?;
    Some(KeySource::Template { literal: literal.clone(), rendered, names: used })
}

/// Parses a template into a `ResolvedTemplate`. `resolve` maps the root of each placeholder, such as `user` in
/// `{user.id}`, to the variable that it refers to.
pub(super) fn resolve_template(
    literal: &LitStr,
    purpose: Purpose,
    errors: &mut Errors,
    mut resolve: impl FnMut(&PlaceholderRoot, &mut Errors) -> Option<Ident>,
) -> Option<ResolvedTemplate> {
    let (template, messages) = Template::parse_and_collect_errors(&literal.value(), purpose);
    for message in &messages {
        errors.push_spanned(literal, message);
    }
    let mut values = Vec::new();
    for placeholder in &template.placeholders {
        let fields = placeholder.fields.iter().map(|field| field_name_tokens(field, literal.span()));
        let root = resolve(&placeholder.root, errors);
        values.push(root.map(|root| (placeholder.spec.clone(), quote!(#root #(.#fields)*))));
    }
    let values = values.into_iter().collect::<Option<_>>()?;
    messages.is_empty().then(|| ResolvedTemplate {
        separators: template.separator_chars(),
        texts: template.texts,
        values,
    })
}

fn field_name_tokens(field: &PlaceholderField, span: Span) -> TokenStream {
    match field {
        PlaceholderField::Index(index) => Index { index: *index, span }.to_token_stream(),
        PlaceholderField::Name(name) => crate::names::ident_or_raw_ident(name, span).to_token_stream(),
    }
}

/// Resolves a template of `key!`, whose placeholders refer to variables in scope.
pub(crate) fn resolve_template_from_local_variables(
    literal: &LitStr,
    errors: &mut Errors,
) -> Option<ResolvedTemplate> {
    resolve_template(literal, Purpose::Key, errors, |root, errors| match root {
        PlaceholderRoot::SelfValue => Some(Ident::new("self", literal.span())),
        PlaceholderRoot::Name(name) => Some(crate::names::ident_or_raw_ident(name, literal.span())),
        PlaceholderRoot::Position(position) => {
            errors.push_spanned(
                literal,
                format!("positional placeholder `{{{position}}}` is not supported here; use a variable name"),
            );
            None
        }
    })
}
