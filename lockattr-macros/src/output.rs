//! Rewrites the return type and the body, so that they are valid inside the generated code.

use proc_macro2::{Delimiter, Group, Span, TokenStream, TokenTree};
use quote::quote_spanned;
use syn::Generics;

use crate::item::{braces_with_body_span, without_whitespace};

/// A type with `_` in place of each `impl Trait`, which cannot be written in an expression.
pub(crate) fn replace_impl_with_infer(ty: TokenStream) -> TokenStream {
    let mut out = TokenStream::new();
    let mut trees = ty.into_iter().peekable();
    while let Some(tree) = trees.next() {
        match tree {
            TokenTree::Group(group) => {
                let mut inner = Group::new(group.delimiter(), replace_impl_with_infer(group.stream()));
                inner.set_span(group.span());
                out.extend([TokenTree::Group(inner)]);
            }
            TokenTree::Ident(word) if word == "impl" => {
                let span = Span::mixed_site().located_at(word.span());
                out.extend(quote_spanned!(span=> _));
                skip_impl_trait_bounds(&mut trees);
            }
            other => out.extend([other]),
        }
    }
    out
}

/// Skips to the end of the bounds of an `impl`: a comma or a `>` that does not belong to them.
fn skip_impl_trait_bounds(trees: &mut std::iter::Peekable<proc_macro2::token_stream::IntoIter>) {
    let mut depth = 0_usize;
    let mut arrow = false;
    while let Some(tree) = trees.peek() {
        if let TokenTree::Punct(punct) = tree {
            match punct.as_char() {
                '<' => depth += 1,
                '>' if arrow => {}
                '>' | ',' | ';' if depth == 0 => return,
                '>' => depth -= 1,
                _ => {}
            }
            arrow = punct.as_char() == '-';
        } else {
            arrow = false;
        }
        trees.next();
    }
}

/// Whether `ty` seems to be a `Result` whose error is a type parameter, or an associated type. An `impl` block's
/// parameters are not visible here, so any single letter counts as one. The answer only selects a compile error.
pub(crate) fn has_generic_error(ty: &TokenStream, generics: &Generics) -> bool {
    let text = without_whitespace(ty);
    let error = text
        .split_once("Result<")
        .filter(|(path, _)| !path.contains(['<', '(']))
        .map_or("", |(_, rest)| rest);
    let error = error.trim_end_matches(['>', ',']).rsplit_once(',').map_or("", |(_, error)| error);
    let root = error.split("::").next().unwrap_or_default();
    root.len() == 1 || root == "Self" || generics.type_params().any(|parameter| parameter.ident == root)
}

/// Prepares the body for nesting inside another block.
///
/// The `unused_braces` lint would blame the user for a nested block with a single one-line expression, so this adds a
/// dummy statement. If the body already has a statement, the dummy goes in front of it, because rebuilding its group
/// would lose the separate spans of its two braces. It is not left out: rust-analyzer completes only if the user's
/// tokens keep their offsets when it repairs a half-typed line with a `;`.
pub(crate) fn suppress_unused_braces(body: &Group) -> TokenStream {
    let is_end = |tree| matches!(tree, TokenTree::Punct(punct) if punct.as_char() == ';');
    let has_statement = body.stream().into_iter().any(is_end);
    let mut stream = quote_spanned!(Span::mixed_site()=> const _: () = (););
    if has_statement && body.delimiter() == Delimiter::Brace {
        stream.extend([TokenTree::Group(body.clone())]);
        return stream;
    }
    stream.extend(body.stream());
    TokenTree::Group(braces_with_body_span(stream, body)).into()
}

#[cfg(test)]
mod tests {
    use quote::quote;

    use super::*;

    /// rust-analyzer expands the half-typed body and a repaired copy, and completes only at the same offset in both.
    #[test]
    fn a_semicolon_does_not_move_the_start_of_the_body() {
        let [typed, repaired] = [quote!(order.Ok(())), quote!(order.id; Ok(()))].map(|body| {
            let expanded = suppress_unused_braces(&Group::new(Delimiter::Brace, body));
            expanded.to_string().replace(' ', "").find("order").unwrap()
        });
        assert_eq!(typed, repaired);
    }

    #[test]
    fn impl_trait_is_replaced_with_an_underscore() {
        for (ty, expected) in [
            (quote!(Result<impl Fn(u8) -> u8, E>), quote!(Result<_, E>)),
            (
                quote!(Result<(impl Iterator<Item = impl Display> + use<'a, T>, u8), E>),
                quote!(Result<(_, u8), E>),
            ),
            (
                quote!(Result<Box<dyn Iterator<Item = impl Copy>>, E>),
                quote!(Result<Box<dyn Iterator<Item = _>>, E>),
            ),
            (quote!(Result<[impl Copy; 3], E>), quote!(Result<[_; 3], E>)),
            (quote!(Result<impl for<'x> Fn(&'x str) -> &'x str>), quote!(Result<_>)),
            (quote!(Result<u8, E>), quote!(Result<u8, E>)),
        ] {
            assert_eq!(replace_impl_with_infer(ty).to_string(), expected.to_string());
        }
    }
}
