//! `key!` and `assert_locked!`: they give other code the text that the attribute makes from the same
//! template.

use proc_macro2::{Span, TokenStream};
use quote::{ToTokens as _, quote, quote_spanned};
use syn::parse::{ParseStream, Parser as _};
use syn::{Expr, LitStr, Path, Token};

use crate::diag::Errors;
use crate::expand::value;
use crate::plan::{Rendered, free};
use crate::value::text;

/// Expands `key!` to the key's text.
pub(crate) fn key(input: TokenStream) -> TokenStream {
    // After a mistake this is still a value of the right type, so that the compiler reports nothing else.
    match template("key", input) {
        Ok(Template { rendered, .. }) => rendered,
        Err(errors) => quote!({ #errors ::std::string::String::new() }),
    }
}

/// Expands `assert_locked!` to the check that the running body holds the key.
pub(crate) fn assert_locked(input: TokenStream) -> TokenStream {
    match template("assert_locked", input) {
        Ok(Template { private, literal, rendered }) => {
            // The call is shown at the user's template, which is the place that the panic then names.
            let function = quote_spanned!(literal.span()=> assert_locked);
            quote!(#private::#function(#literal, &#rendered))
        }
        Err(errors) => quote!({ #errors }),
    }
}

struct Template {
    private: Path,
    literal: LitStr,
    /// A call that returns the key's text.
    rendered: TokenStream,
}

/// Reads the path of the runtime, a semicolon and a template.
fn template(name: &str, input: TokenStream) -> Result<Template, TokenStream> {
    let mut errors = Errors::default();
    let found = match (|input: ParseStream<'_>| read(name, input)).parse2(input) {
        Ok((private, expr)) => resolved(name, &expr, &mut errors).map(|found| (private, found)),
        Err(error) => {
            errors.push(error);
            None
        }
    };
    match (errors.into_tokens(), found) {
        (None, Some((private, (literal, Rendered { separators, texts, values })))) => {
            let path = private.to_token_stream();
            let values = values.iter().map(|given| value(&path, given));
            let rendered = quote_spanned! {Span::mixed_site()=>
                #path::rendered(#separators, &[#(#texts),*], &[#(#values),*])
            };
            Ok(Template { private, literal, rendered })
        }
        (errors, _) => Err(errors.unwrap_or_default()),
    }
}

fn read(name: &str, input: ParseStream<'_>) -> syn::Result<(Path, Expr)> {
    let private = input.parse()?;
    input.parse::<Token![;]>()?;
    let says = format!("`{name}!` expects a single string literal: `{name}!(\"account:{{id}}\")`");
    if input.is_empty() {
        return Err(input.error(says));
    }
    let template = input.parse()?;
    input.parse::<Option<Token![,]>>()?;
    if !input.is_empty() {
        return Err(input.error(says));
    }
    Ok((private, template))
}

fn resolved(name: &str, expr: &Expr, errors: &mut Errors) -> Option<(LitStr, Rendered)> {
    let literal = text(expr);
    if literal.is_none() {
        errors.on(expr, format!("`{name}!` expects a single string literal: `{name}!(\"account:{{id}}\")`"));
    }
    let literal = literal?;
    Some((literal.clone(), free(literal, errors)?))
}
