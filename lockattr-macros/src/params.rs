//! Moves a function's arguments into its body.

use std::collections::BTreeSet;

use proc_macro2::{Group, Span, TokenStream, TokenTree};
use quote::{ToTokens, TokenStreamExt as _, quote_spanned};
use syn::ext::IdentExt as _;
use syn::punctuated::Punctuated;
use syn::{Attribute, Meta, Token};

use crate::item::ArgumentBinding;

/// Generates `let name = name;`, which moves an argument into the body, as the compiler does in an `async fn`.
///
/// Both identifiers keep the user's span, so that warnings about the variable point at the argument.
pub(crate) fn move_argument_into_body_statement(
    binding: &ArgumentBinding,
    used: &BTreeSet<String>,
) -> TokenStream {
    let span = Span::mixed_site();
    let ArgumentBinding { ident, mutability, is_whole_pattern: whole, attrs } = binding;
    let config = attrs.iter().filter(|attr| attribute_name_is_one_of(attr, &["cfg", "cfg_attr"]));

    // For a binding such as `a` in `(mut a, b)`, moving the `mut` to a new `let` would change the pattern's binding
    // mode. So the variable is not rebound, only referenced so that the body captures it.
    if mutability.is_some() && !whole {
        return quote_spanned!(span=> #(#config)* let _ = &#ident;);
    }

    let lints = attrs.iter().filter_map(attribute_to_copy_to_rebinding);
    // Allow the lints that the generated `let x = x;` triggers, which clippy would report to the user.
    let allow = if ident.to_string().starts_with('_') {
        quote_spanned! {span=>
            #[allow(clippy::shadow_same, clippy::used_underscore_binding, clippy::no_effect_underscore_binding)]
        }
    } else {
        quote_spanned!(span=> #[allow(clippy::shadow_same)])
    };

    let mark = used.contains(&ident.unraw().to_string()).then(|| {
        let config = config.clone();
        quote_spanned!(span=> #(#config)* let _ = &#ident;)
    });

    quote_spanned! {span=>
        #(#lints)* #allow let #mutability #ident = #ident;
        #mark
    }
}

/// Returns the part of an argument's attribute that stays in the signature. Unused lints are removed from an
/// `#[expect(..)]`, because they now fire on the `let` that rebinds the argument in the body.
pub(crate) fn attribute_to_keep_in_signature(attr: &Attribute) -> Option<Attribute> {
    if attribute_name_is_one_of(attr, &["expect"]) {
        retain_lints_in_attribute(attr, |lint| !is_unused_lint(lint))
    } else {
        Some(attr.clone())
    }
}

fn attribute_to_copy_to_rebinding(attr: &Attribute) -> Option<Attribute> {
    if attribute_name_is_one_of(attr, &["expect"]) {
        retain_lints_in_attribute(attr, |lint| is_unused_lint(lint) || lint == "non_snake_case")
    } else {
        attribute_name_is_one_of(attr, &["cfg", "cfg_attr", "allow", "warn", "deny", "forbid"])
            .then(|| attr.clone())
    }
}

fn is_unused_lint(lint: &str) -> bool {
    matches!(lint, "unused" | "unused_variables" | "unused_mut" | "unused_assignments")
}

/// Filters `#[expect(..)]` to the lints that `keep` accepts. `None` if none remain.
fn retain_lints_in_attribute(attr: &Attribute, keep: impl Fn(&str) -> bool) -> Option<Attribute> {
    let Meta::List(list) = &attr.meta else { return Some(attr.clone()) };
    let parsed = list.parse_args_with(Punctuated::<Meta, Token![,]>::parse_terminated);
    let Ok(lints) = parsed else { return Some(attr.clone()) };
    let kept: Punctuated<Meta, Token![,]> = lints
        .into_iter()
        .filter(|lint| match lint {
            Meta::Path(path) => keep(&path.to_token_stream().to_string()),
            _ => true,
        })
        .collect();
    kept.iter().any(|lint| matches!(lint, Meta::Path(_))).then(|| {
        let mut attr = attr.clone();
        if let Meta::List(list) = &mut attr.meta {
            list.tokens = kept.into_token_stream();
        }
        attr
    })
}

fn attribute_name_is_one_of(attr: &Attribute, names: &[&str]) -> bool {
    attr.path().get_ident().is_some_and(|ident| names.iter().any(|name| ident == name))
}

/// Inserts `let _ = &id;` after each `let id = id;` that `#[async_trait]` generated in `future`, if the lock's options
/// use `id`. Otherwise an argument that only the key uses would be reported as unused.
pub(crate) fn mark_async_trait_arguments_used(future: TokenStream, used: &BTreeSet<String>) -> TokenStream {
    let mut trees: Vec<_> = future.into_iter().collect();
    if let Some(TokenTree::Group(block)) = trees.last_mut() {
        let mut marked =
            Group::new(block.delimiter(), insert_dummy_uses_after_rebindings(block.stream(), used));
        marked.set_span(block.span());
        *block = marked;
    }
    trees.into_iter().collect()
}

fn insert_dummy_uses_after_rebindings(stream: TokenStream, used: &BTreeSet<String>) -> TokenStream {
    let span = Span::mixed_site();
    let mut out = TokenStream::new();
    let mut statement: Vec<TokenTree> = Vec::new();
    for tree in stream {
        let ends = matches!(&tree, TokenTree::Punct(punct) if punct.as_char() == ';');
        let braces = matches!(&tree, TokenTree::Group(_));
        statement.push(tree);
        if !ends && !braces {
            continue;
        }
        let is_used = name_in_let_rebinding(&statement).is_some_and(|name| used.contains(&name));
        let ident = if is_used { statement.get(statement.len() - 2).cloned() } else { None };
        out.append_all(statement.drain(..));
        if let Some(ident) = ident {
            out.extend(quote_spanned!(span=> let _ = &#ident;));
        }
    }
    out.extend(statement);
    out
}

/// If `statement` is `let name = name;` or `let mut name = name;`, returns the name.
fn name_in_let_rebinding(statement: &[TokenTree]) -> Option<String> {
    let words: Vec<_> = statement.iter().map(ToString::to_string).collect();
    match words.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["let", left, "=", right, ";"] | ["let", "mut", left, "=", right, ";"] if left == right => {
            Some(left.trim_start_matches("r#").to_owned())
        }
        _ => None,
    }
}
