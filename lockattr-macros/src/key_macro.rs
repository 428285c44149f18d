//! `key!` and `assert_locked!`, which render a template to the same key as the attribute does.

use proc_macro2::{Span, TokenStream};
use quote::{ToTokens as _, quote, quote_spanned};
use syn::parse::{ParseStream, Parser as _};
use syn::{Expr, LitStr, Path, Token};

use crate::diag::Errors;
use crate::expand::placeholder_format_args;
use crate::plan::{ResolvedTemplate, resolve_template_from_local_variables};
use crate::value::string_literal;

/// Expands `key!` to the key's text.
pub(crate) fn key(input: TokenStream) -> TokenStream {
    // After an error, still expand to a `String`, so that the compiler reports no follow-up errors.
    match expand_template("key", input) {
        Ok(ExpandedTemplate { rendered, .. }) => rendered,
        Err(errors) => quote!({ #errors ::std::string::String::new() }),
    }
}

/// Expands `assert_locked!` to the check that the running body holds the key.
pub(crate) fn assert_locked(input: TokenStream) -> TokenStream {
    match expand_template("assert_locked", input) {
        Ok(ExpandedTemplate { private_path: private, literal, rendered }) => {
            // Give the call the template's span, so that the panic reports the user's location.
            let function = quote_spanned!(literal.span()=> assert_locked);
            quote!(#private::#function(#literal, &#rendered))
        }
        Err(errors) => quote!({ #errors }),
    }
}

struct ExpandedTemplate {
    private_path: Path,
    literal: LitStr,
    /// A call that returns the key's text.
    rendered: TokenStream,
}

/// Parses the macro's input, `path::to::__private; "template"`, and generates the expression that renders the key. On
/// failure, returns the compile errors.
fn expand_template(name: &str, input: TokenStream) -> Result<ExpandedTemplate, TokenStream> {
    let mut errors = Errors::default();
    let found = match (|input: ParseStream<'_>| parse_private_path_and_template(name, input)).parse2(input) {
        Ok((private, expr)) => {
            resolve_template_literal(name, &expr, &mut errors).map(|found| (private, found))
        }
        Err(error) => {
            errors.push(error);
            None
        }
    };

    match (errors.into_tokens(), found) {
        (None, Some((private, (literal, ResolvedTemplate { separators, texts, values })))) => {
            let path = private.to_token_stream();
            let values = values.iter().map(|placeholder| placeholder_format_args(&path, placeholder));
            // The `let` drops the `fmt::Arguments`, which are not `Send`, before an `.await` in the caller's statement.
            let rendered = quote_spanned! {Span::mixed_site()=>
                #path::key({
                    let __lockattr_key = #path::rendered(#separators, &[#(#texts),*], &[#(#values),*]);
                    __lockattr_key
                })
            };
            Ok(ExpandedTemplate { private_path: private, literal, rendered })
        }
        (errors, _) => Err(errors.unwrap_or_default()),
    }
}

fn parse_private_path_and_template(name: &str, input: ParseStream<'_>) -> syn::Result<(Path, Expr)> {
    let private = input.parse()?;
    input.parse::<Token![;]>()?;
    let message = format!("`{name}!` expects a single string literal: `{name}!(\"account:{{id}}\")`");
    if input.is_empty() {
        return Err(input.error(message));
    }
    let template = input.parse()?;
    input.parse::<Option<Token![,]>>()?;
    if !input.is_empty() {
        return Err(input.error(message));
    }
    Ok((private, template))
}

fn resolve_template_literal(
    name: &str,
    expr: &Expr,
    errors: &mut Errors,
) -> Option<(LitStr, ResolvedTemplate)> {
    let literal = string_literal(expr);
    if literal.is_none() {
        errors.push_spanned(
            expr,
            format!("`{name}!` expects a single string literal: `{name}!(\"account:{{id}}\")`"),
        );
    }
    let literal = literal?;
    Some((literal.clone(), resolve_template_from_local_variables(literal, errors)?))
}
