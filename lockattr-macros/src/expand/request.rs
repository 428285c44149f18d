//! Generates the parts of the lock request: its keys, its locker and its options.

use proc_macro2::{Span, TokenStream};
use quote::{ToTokens as _, quote, quote_spanned};
use syn::ext::IdentExt as _;

use super::{hygienic_span_at, private_module_path};
use crate::plan::{KeySource, OptionSetterCall, Plan, ResolvedTemplate};
use crate::value::OptionValue;

pub(super) fn add_key_statement(plan: &Plan, key: &KeySource) -> TokenStream {
    let private = private_module_path(plan);
    let receiver = plan.item.receiver.iter().map(|_| "self".to_owned());
    let names = plan.item.bindings.iter().map(|binding| binding.ident.unraw().to_string());

    // The runtime gets the argument names to detect a key expression with a forgotten `{name}` placeholder. Pass none
    // if `format!` or `key!` built the key: braces in the result are then data, such as a web framework's route.
    let names = receiver.chain(names).filter(|_| !is_template_or_format_macro(key));

    match key {
        KeySource::Template { literal, rendered, .. } => {
            let template = literal.value();
            let ResolvedTemplate { separators, texts, values } = rendered;
            let values = values.iter().map(|given| placeholder_format_args(&private, given));
            quote_spanned! {Span::mixed_site()=>
                #private::template(&mut __lockattr_keys, #template, #separators, &[#(#texts),*], &[#(#values),*]);
            }
        }
        KeySource::Expr { expr, source } => {
            let borrowed = borrow_expr_tokens(expr);
            let span = Span::mixed_site();
            let function = quote_spanned!(hygienic_span_at(expr)=> #private::expression);
            quote_spanned!(span=> #function(&mut __lockattr_keys, #source, #borrowed, &[#(#names),*]);)
        }
        KeySource::Iterable { expr, source, is_place } => {
            let (function, list) = if *is_place {
                (quote_spanned!(hygienic_span_at(expr)=> #private::each_of), borrow_expr_tokens(expr))
            } else {
                (quote_spanned!(hygienic_span_at(expr)=> #private::each), expr.to_token_stream())
            };
            quote_spanned! {Span::mixed_site()=>
                #function(&mut __lockattr_keys, #source, #list, &[#(#names),*]);
            }
        }
    }
}

/// Whether a macro has already interpolated the key's placeholders.
fn is_template_or_format_macro(key: &KeySource) -> bool {
    let (KeySource::Expr { expr, .. } | KeySource::Iterable { expr, .. }) = key else { return true };
    let text = expr.to_token_stream().to_string().replace(' ', "");
    ["format!", "key!"].iter().any(|filled| text.contains(filled))
}

/// Generates the `format_args!` call that formats a placeholder's value with its format spec.
pub(crate) fn placeholder_format_args(
    private: &TokenStream,
    (spec, expr): &(String, TokenStream),
) -> TokenStream {
    let span = Span::mixed_site();
    let format = if spec.is_empty() { "{}".to_owned() } else { format!("{{:{spec}}}") };
    if spec.ends_with(['x', 'X', 'o', 'b', 'e', 'E']) {
        return quote_spanned!(span=> ::core::format_args!(#format, #expr));
    }
    // Wrap the value in a function whose trait bound gives a helpful error if it cannot be displayed.
    let shown = quote_spanned!(hygienic_span_at(expr)=> #private::shown(&#expr));
    quote_spanned!(span=> ::core::format_args!(#format, #shown))
}

pub(super) fn locker_expr(plan: &Plan) -> TokenStream {
    let private = private_module_path(plan);
    match &plan.locker {
        None => quote_spanned!(Span::mixed_site()=> #private::installed()),
        Some(expr) => {
            let borrowed = borrow_expr_tokens(expr);
            quote_spanned!(hygienic_span_at(expr)=> #private::locker(#borrowed))
        }
    }
}

pub(super) fn set_option_statement(
    plan: &Plan,
    OptionSetterCall { name, value }: &OptionSetterCall,
) -> TokenStream {
    let span = Span::mixed_site();
    let private = private_module_path(plan);
    let function = syn::Ident::new(name, span);
    match value {
        None => quote_spanned!(span=> #private::#function(&mut __lockattr_options);),
        Some(OptionValue::Duration(duration)) => {
            let millis = u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
            quote_spanned! {span=>
                #private::#function(&mut __lockattr_options, &::core::time::Duration::from_millis(#millis));
            }
        }
        Some(OptionValue::Number(number)) => {
            quote_spanned!(span=> #private::#function(&mut __lockattr_options, &#number);)
        }
        Some(OptionValue::Schedule(expr)) => {
            let borrowed = borrow_expr_tokens(expr);
            quote_spanned! {span=>
                {
                    static __LOCKATTR_SCHEDULE: #private::ScheduleCache = #private::ScheduleCache::new();
                    #private::#function(&mut __lockattr_options, #borrowed, &__LOCKATTR_SCHEDULE);
                }
            }
        }
        Some(OptionValue::Expr(expr)) if matches!(&**expr, syn::Expr::Path(name) if name.path.is_ident("forever")) =>
        {
            quote_spanned!(span=> { use #private::forever; #private::#function(&mut __lockattr_options, &#expr); })
        }
        Some(OptionValue::Expr(expr)) => {
            let borrowed = borrow_expr_tokens(expr);
            quote_spanned!(span=> #private::#function(&mut __lockattr_options, #borrowed);)
        }
    }
}

/// `&expr`, with spans that make type errors point at the expression.
fn borrow_expr_tokens(expr: &syn::Expr) -> TokenStream {
    let and = quote_spanned!(hygienic_span_at(expr)=> &);
    if matches!(
        crate::value::unwrap_groups(expr),
        syn::Expr::Range(_)
            | syn::Expr::Binary(_)
            | syn::Expr::Cast(_)
            | syn::Expr::Assign(_)
            | syn::Expr::Closure(_)
    ) {
        let inner = quote_spanned!(hygienic_span_at(expr)=> (#expr));
        return quote!(#and #inner);
    }
    quote!(#and #expr)
}
