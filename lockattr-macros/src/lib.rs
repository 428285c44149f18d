//! Procedural macros for lockattr. Depend on the `lockattr` crate, which re-exports them.

mod attr;
mod diag;
mod expand;
mod item;
mod key;
mod key_macro;
mod names;
mod output;
mod params;
mod plan;
mod suggest;
mod value;

use proc_macro::TokenStream;
use proc_macro2::TokenStream as TokenStream2;

use crate::attr::Args;
use crate::diag::Errors;
use crate::item::AnnotatedFn;
use crate::plan::Plan;

/// Use this attribute through the `lockattr` crate, which its expansion depends on.
#[proc_macro_attribute]
pub fn distributed_lock(arguments: TokenStream, item: TokenStream) -> TokenStream {
    expand_attribute(arguments.into(), item.into()).into()
}

/// See `lockattr::key!`, which passes its own path in front.
#[doc(hidden)]
#[proc_macro]
pub fn key(input: TokenStream) -> TokenStream {
    key_macro::key(input.into()).into()
}

/// See `lockattr::assert_locked!`, which passes its own path in front.
#[doc(hidden)]
#[proc_macro]
pub fn assert_locked(input: TokenStream) -> TokenStream {
    key_macro::assert_locked(input.into()).into()
}

/// Expands `#[distributed_lock]`: parses, validates and generates. After an error the function is still emitted, so
/// that the compiler reports no follow-up errors.
fn expand_attribute(arguments: TokenStream2, item: TokenStream2) -> TokenStream2 {
    let mut errors = Errors::default();
    let args = Args::parse(arguments, &mut errors);
    let plan = AnnotatedFn::parse(item.clone(), &mut errors).map(|item| Plan::new(&args, item, &mut errors));
    match (errors.into_tokens(), plan) {
        (None, Some(plan)) => expand::expand(&plan),
        (errors, plan) => {
            let item = plan.map_or(item, |plan| expand::unlocked_fn_for_error_recovery(&plan));
            errors.into_iter().chain([item]).collect()
        }
    }
}

#[cfg(test)]
mod tests;
