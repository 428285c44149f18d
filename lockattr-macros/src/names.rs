//! The names that keys and options may use: the function's arguments and `self`.

use std::collections::BTreeSet;

use proc_macro2::{Ident, Span, TokenStream, TokenTree};
use quote::ToTokens;
use syn::ext::IdentExt as _;
use syn::{FnArg, LitStr, Pat};

use crate::diag::{Errors, closest_match};
use crate::item::{AnnotatedFn, FnKind};
use crate::key::PlaceholderRoot;
use crate::plan::{KeySource, OptionSetterCall};
use crate::value::OptionValue;

/// The names that placeholders can use.
pub(crate) struct ArgumentScope<'a> {
    item: &'a AnnotatedFn,
}

impl<'a> ArgumentScope<'a> {
    pub(crate) fn new(item: &'a AnnotatedFn) -> Self {
        Self { item }
    }

    /// The argument called `name`.
    pub(crate) fn get(&self, name: &str) -> Option<&'a Ident> {
        self.item.binding(name.trim_start_matches("r#")).map(|binding| &binding.ident)
    }

    fn argument_names(&self) -> impl Iterator<Item = String> {
        self.item.bindings.iter().map(|binding| binding.ident.unraw().to_string())
    }

    /// Finds the function argument that a placeholder's root refers to, and returns its name and an identifier for it.
    ///
    /// The identifier has the argument's hygiene, so it resolves even if the template or the function comes from a
    /// `macro_rules` macro. Compiler errors about it point at the template literal.
    pub(crate) fn resolve_placeholder_root(
        &self,
        root: &PlaceholderRoot,
        literal: &LitStr,
        errors: &mut Errors,
    ) -> Option<(String, Ident)> {
        let found = match root {
            PlaceholderRoot::SelfValue => self.receiver().ok_or_else(|| {
                "the key uses `self`, but this function has no `self` parameter; use one of its arguments"
                    .to_owned()
            }),
            PlaceholderRoot::Name(name) => self.get(name).ok_or_else(|| self.unknown_name_error(name)),
            PlaceholderRoot::Position(position) => self.argument_at_position(*position),
        };
        match found {
            Ok(ident) => {
                let mut token = ident.clone();
                token.set_span(literal.span().resolved_at(ident.span()));
                Some((ident.unraw().to_string(), token))
            }
            Err(message) => {
                errors.push_spanned(literal, message);
                None
            }
        }
    }

    fn receiver(&self) -> Option<&'a Ident> {
        self.item.receiver.as_ref()
    }

    fn unknown_name_error(&self, name: &str) -> String {
        let all: Vec<_> = self.argument_names().collect();
        let advice = if let Some(near) = closest_match(name, all.iter().map(String::as_str)) {
            format!("did you mean `{near}`?")
        } else if name == "this" && self.receiver().is_some() {
            "did you mean `self`?".to_owned()
        } else if all.is_empty() {
            "this function has no named arguments, so use an expression".to_owned()
        } else {
            format!("use {}, or an expression", join_with_or(&all))
        };
        let boxed = match &self.item.kind {
            FnKind::BoxedFuture { pin, .. } if !pin.is_empty() => {
                " (`#[async_trait]` hides names bound by argument patterns)"
            }
            _ => "",
        };
        format!("unknown argument `{name}` in key template; {advice}{boxed}")
    }

    fn argument_at_position(&self, position: usize) -> Result<&'a Ident, String> {
        let mut arguments = self.item.sig.inputs.iter().filter_map(|argument| match argument {
            FnArg::Typed(typed) => Some(typed),
            FnArg::Receiver(_) => None,
        });
        let count = arguments.clone().count();
        match arguments.nth(position).map(|argument| &*argument.pat) {
            Some(Pat::Ident(pattern)) => Ok(&pattern.ident),
            Some(pattern) => Err(format!(
                "`{{{position}}}` refers to the pattern `{}`; use a name that the pattern binds",
                pattern.to_token_stream()
            )),
            None => Err(format!(
                "positional argument `{{{position}}}` is out of range (argument count: {count}); positions start at \
                 0 and exclude `self`"
            )),
        }
    }
}

/// The arguments that the keys and the settings read.
pub(crate) fn used_arguments(
    names: &ArgumentScope<'_>,
    keys: &[KeySource],
    settings: &[OptionSetterCall],
) -> BTreeSet<String> {
    let mut used = BTreeSet::new();
    for key in keys {
        match key {
            KeySource::Template { names, .. } => used.extend(names.iter().cloned()),
            KeySource::Expr { expr, .. } | KeySource::Iterable { expr, .. } => {
                collect_used_arguments(names, expr, &mut used);
            }
        }
    }
    for setting in settings {
        if let Some(OptionValue::Expr(expr)) = &setting.value {
            collect_used_arguments(names, expr, &mut used);
        }
    }
    used
}

/// Adds the arguments that `tokens` use, including those captured by a format string.
pub(crate) fn collect_used_arguments(
    names: &ArgumentScope<'_>,
    tokens: &impl ToTokens,
    used: &mut BTreeSet<String>,
) {
    collect_argument_names_in_stream(names, tokens.to_token_stream(), used);
}

fn collect_argument_names_in_stream(
    names: &ArgumentScope<'_>,
    tokens: TokenStream,
    used: &mut BTreeSet<String>,
) {
    for tree in tokens {
        match tree {
            TokenTree::Group(group) => collect_argument_names_in_stream(names, group.stream(), used),
            TokenTree::Ident(ident) => {
                used.extend(names.get(&ident.to_string()).map(|found| found.unraw().to_string()));
            }
            TokenTree::Literal(literal) => {
                let text = literal.to_string();
                used.extend(names.argument_names().filter(|name| text.contains(&format!("{{{name}"))));
            }
            TokenTree::Punct(_) => {}
        }
    }
}

/// Formats "`a`", "`a` or `b`", or "`a`, `b` or `c`".
fn join_with_or(names: &[String]) -> String {
    let mut names: Vec<_> = names.iter().map(|name| format!("`{name}`")).collect();
    let last = names.pop().unwrap_or_default();
    if names.is_empty() { last } else { format!("{} or {last}", names.join(", ")) }
}

/// An identifier for `name`, in raw form if the plain word would be a keyword.
pub(crate) fn ident_or_raw_ident(name: &str, span: Span) -> Ident {
    // `gen` is a keyword in some editions only, and the raw form means the same in all.
    if name != "gen" && syn::parse_str::<Ident>(name).is_ok() {
        Ident::new(name, span)
    } else {
        Ident::new_raw(name, span)
    }
}
