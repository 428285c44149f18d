//! Last stage: turns the plan into tokens. It cannot fail.
//!
//! The generated code first builds the keys, the locker and the options from borrowed arguments, each in its own
//! statement. It then acquires the lock, pins the body and polls it through the guard, releases the lock, and returns.
//! So no borrow lives across an await, the body is dropped before the release, and `?` and `return` only exit the body.
//! In a plain `fn`, the body is a closure instead of a future.
//!
//! Invariant: generated names have macro hygiene, paths are absolute, and no item is generated. The only method call is
//! the check that a plain `fn` returns no future. The user's tokens keep their spans.

use proc_macro2::{Span, TokenStream};
use quote::{ToTokens, quote, quote_spanned};
use syn::ext::IdentExt as _;
use syn::spanned::Spanned as _;
use syn::{FnArg, ReturnType, Signature};

use crate::item::{AnnotatedFn, FnKind, braces_with_body_span};
use crate::output;
use crate::params::{self, attribute_to_keep_in_signature};
use crate::plan::{KeySource, OnBusy, OnError, OptionSetterCall, Plan, ResolvedTemplate};
use crate::value::OptionValue;

/// Generates the locked function.
pub(crate) fn expand(plan: &Plan) -> TokenStream {
    let AnnotatedFn { attrs, vis, sig, body, .. } = &plan.item;
    let output = body_output_type_tokens(plan);
    let block = match &plan.item.kind {
        FnKind::Async | FnKind::Blocking => {
            acquire_run_release_statements(plan, &output, &body_capturing_arguments(plan, &output))
        }
        FnKind::BoxedFuture { pin, future, .. } => {
            let future = params::mark_async_trait_arguments_used(future.clone(), &plan.used_arguments);
            let span = Span::mixed_site();
            let block = braces_with_body_span(acquire_run_release_statements(plan, &output, &future), body);
            quote_spanned!(span=> #pin(async move #block))
        }
    };
    let block = braces_with_body_span(block, body);
    let sig = signature_without_mut_bindings(sig, &plan.item.kind);
    quote!(#(#attrs)* #vis #sig #block)
}

/// The return type, with `_` for parts that cannot be written in an expression.
fn body_output_type_tokens(plan: &Plan) -> TokenStream {
    match (&plan.item.kind, &plan.item.sig.output) {
        (FnKind::BoxedFuture { output, .. }, _) => output.clone(),
        (_, ReturnType::Type(_, ty)) => output::replace_impl_with_infer(ty.to_token_stream()),
        (_, ReturnType::Default) => {
            let span = plan.item.sig.ident.span();
            quote_spanned!(span=> ())
        }
    }
}

/// The signature of the generated function. An argument's `mut`, and any `#[expect]` of an unused lint, are removed,
/// because they move to the `let` that rebinds the argument in the body.
fn signature_without_mut_bindings(sig: &Signature, form: &FnKind) -> Signature {
    let mut sig = sig.clone();
    if matches!(form, FnKind::Async | FnKind::Blocking) {
        for argument in &mut sig.inputs {
            if let FnArg::Typed(argument) = argument {
                if let syn::Pat::Ident(ident) = &mut *argument.pat
                    && ident.by_ref.is_none()
                {
                    ident.mutability = None;
                }
                argument.attrs = argument.attrs.iter().filter_map(attribute_to_keep_in_signature).collect();
            }
        }
    }
    sig
}

/// Generates the function's statements: build the keys, acquire the lock, run `body`, release the lock and return.
/// `body` is the future or closure to run under the lock.
fn acquire_run_release_statements(plan: &Plan, output: &TokenStream, body: &TokenStream) -> TokenStream {
    let span = Span::mixed_site();
    let private = private_module_path(plan);
    let never = plan.never_returns();
    let failed = (!never).then(|| error_handler_let_statement(plan, output));
    let keys = plan.keys.iter().map(|key| add_key_statement(plan, key));
    let locker = locker_expr(plan);
    let settings = plan.settings.iter().map(|setting| set_option_statement(plan, setting));
    let name = plan.item.sig.ident.to_string();
    let busy = busy_match_arm(plan, output);
    let fail = if never {
        // `panicked` never returns, so a `return` in front of it would be reported as unreachable code.
        quote_spanned!(span=> #private::panicked(__lockattr_error))
    } else {
        quote_spanned!(span=> return __lockattr_failed(__lockattr_error))
    };
    let request = quote_spanned! {span=>
        &#private::Site { function: ::core::concat!(::core::module_path!(), "::", #name) },
        __lockattr_locker,
        __lockattr_keys,
        __lockattr_options,
    };
    let (enter, run) = match plan.item.kind {
        FnKind::Blocking => (
            quote_spanned!(span=> #private::enter_blocking(#request)),
            blocking_run_and_release_statements(plan, body),
        ),
        _ => (
            quote_spanned!(span=> #private::enter(#request).await),
            async_run_and_release_statements(plan, body, &fail),
        ),
    };
    let mutable = (!matches!(plan.item.kind, FnKind::Blocking)).then(|| quote_spanned!(span=> mut));
    quote_spanned! {span=>
        #failed
        let mut __lockattr_keys = #private::Keys::new();
        #(#keys)*
        let __lockattr_locker = #locker;
        let mut __lockattr_options = #private::Options::new();
        #(#settings)*
        let #mutable __lockattr_guard = match #enter {
            ::core::result::Result::Ok(__lockattr_guard) => __lockattr_guard,
            #busy
            ::core::result::Result::Err(__lockattr_error) => #fail,
        };
        #run
    }
}

fn has_rerun_failed_option(plan: &Plan) -> bool {
    plan.settings.iter().any(|setting| setting.name == "rerun_failed")
}

/// The statement that binds `held = name`.
fn held_let_statement(plan: &Plan) -> Option<TokenStream> {
    let (private, held_name) = (private_module_path(plan), plan.held_name.as_ref()?);
    Some(quote_spanned!(Span::mixed_site()=> let #held_name = #private::held(&__lockattr_guard);))
}

/// The statements that poll the body, release the lock and return.
fn async_run_and_release_statements(plan: &Plan, body: &TokenStream, fail: &TokenStream) -> TokenStream {
    let span = Span::mixed_site();
    let (private, bind_held) = (private_module_path(plan), held_let_statement(plan));
    let release = if plan.is_release_detached {
        quote_spanned!(span=> #private::detach(__lockattr_guard);)
    } else {
        quote_spanned!(span=> #private::release(__lockattr_guard).await;)
    };
    let report = has_rerun_failed_option(plan).then(
        || quote_spanned!(hygienic_span_at(&plan.item.sig.output)=> #private::report(&__lockattr_guard, &__lockattr_out);),
    );
    // A locked function may return a future, which clippy would report as a forgotten await.
    let allow =
        (!plan.must_return_result()).then(|| quote_spanned!(span=> #[allow(clippy::async_yields_async)]));
    let end = if plan.never_returns() {
        quote_spanned!(span=> #private::finished(__lockattr_out))
    } else {
        quote_spanned! {span=>
            match __lockattr_out {
                ::core::result::Result::Ok(__lockattr_out) => return __lockattr_out,
                ::core::result::Result::Err(__lockattr_error) => #fail,
            }
        }
    };
    quote_spanned! {span=>
        #allow
        let __lockattr_out = {
            #bind_held
            let __lockattr_body = ::core::pin::pin!(#body);
            let __lockattr_out = #private::body(&mut __lockattr_guard, __lockattr_body).await;
            __lockattr_out
        };
        #report
        #release
        #end
    }
}

/// The statements that call the body, release the lock and return.
fn blocking_run_and_release_statements(plan: &Plan, body: &TokenStream) -> TokenStream {
    let span = Span::mixed_site();
    let (private, bind_held, detached) =
        (private_module_path(plan), held_let_statement(plan), plan.is_release_detached);
    let function =
        if has_rerun_failed_option(plan) { quote!(run_blocking_job) } else { quote!(run_blocking) };
    let run = quote_spanned!(span=> #private::#function(__lockattr_guard, #detached, #body));
    let check = match &plan.item.sig.output {
        ReturnType::Type(_, ty) if !plan.never_returns() => {
            quote_spanned!(hygienic_span_at(ty)=> #private::reject_future(#private::probe(&__lockattr_out).__lockattr_kind());)
        }
        _ => return quote!(#bind_held #run),
    };
    quote_spanned! {span=>
        #bind_held
        let __lockattr_out = #run;
        #check
        return __lockattr_out;
    }
}

/// The statement that defines the handler for lock errors.
fn error_handler_let_statement(plan: &Plan, output: &TokenStream) -> TokenStream {
    let span = Span::mixed_site();
    let private = private_module_path(plan);
    match &plan.on_error {
        OnError::Panic => quote_spanned!(span=> let __lockattr_failed = #private::panicked::<_>;),
        OnError::Return => quote_spanned!(span=> let __lockattr_failed = #private::failed::<#output>;),
        OnError::Handle(function) => {
            let handler = quote_spanned!(hygienic_span_at(function)=> #private::handler);
            quote_spanned!(span=> let __lockattr_failed = #handler::<#output>(#function);)
        }
        OnError::Map(function) => {
            let mapped = quote_spanned!(hygienic_span_at(function)=> #private::mapped);
            quote_spanned! {span=>
                let (__lockattr_map, __lockattr_hold) = #mapped::<#output, _>(#function);
                let __lockattr_failed = move |__lockattr_error| __lockattr_hold(__lockattr_map(__lockattr_error));
            }
        }
    }
}

fn busy_match_arm(plan: &Plan, output: &TokenStream) -> TokenStream {
    let span = Span::mixed_site();
    let private = private_module_path(plan);
    let skipped = quote_spanned!(span=> #private::skipped::<#output>());
    let (applies, value) = match &plan.on_busy {
        OnBusy::Error => return TokenStream::new(),
        OnBusy::Skip => (quote!(is_skipped), skipped),
        OnBusy::SkipDone => (quote!(is_done), skipped),
        OnBusy::Value(value) => (quote!(is_taken), value.to_token_stream()),
    };
    quote_spanned! {span=>
        ::core::result::Result::Err(__lockattr_error) if #private::#applies(&__lockattr_error) => return #value,
    }
}

/// The user's body as a future or closure that owns the arguments: they are dropped with it, in the usual order.
fn body_capturing_arguments(plan: &Plan, output: &TokenStream) -> TokenStream {
    let span = Span::mixed_site();
    let own = plan.item.receiver.as_ref().map(|own| quote_spanned!(span=> let _ = &#own;));
    let rebound = plan
        .item
        .bindings
        .iter()
        .map(|binding| params::move_argument_into_body_statement(binding, &plan.used_arguments));
    // Start the block with a `return` of the declared type that never runs. The compiler infers the block's type from
    // it, so coercions, inference and error locations are the same as without the attribute.
    let declared = (!plan.never_returns()).then(|| {
        quote_spanned! {span=>
            if let ::core::option::Option::Some(__lockattr_out) = ::core::option::Option::None::<#output> {
                return __lockattr_out;
            }
        }
    });
    let body = output::suppress_unused_braces(&plan.item.body);
    let head = if let FnKind::Blocking = plan.item.kind {
        quote_spanned!(span=> move ||)
    } else {
        quote_spanned!(span=> async move)
    };
    quote_spanned! {span=>
        #head {
            #own
            #(#rebound)*
            #declared
            #body
        }
    }
}

/// The item to emit after an error. It is unchanged, except that the `held` variable is declared, since the body may
/// use it.
pub(crate) fn unlocked_fn_for_error_recovery(plan: &Plan) -> TokenStream {
    let Plan { item: AnnotatedFn { attrs, vis, sig, body, .. }, krate, held_name, .. } = plan;
    let held = held_name.iter().map(|held_name| {
        quote_spanned! {Span::mixed_site()=>
            let #held_name = ::core::option::Option::unwrap(::core::option::Option::None::<#krate::Held>);
            let _ = &#held_name;
        }
    });
    let code = body.stream();
    let body = braces_with_body_span(quote!(#(#held)* #code), body);
    quote!(#(#attrs)* #vis #sig #body)
}

fn add_key_statement(plan: &Plan, key: &KeySource) -> TokenStream {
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

fn locker_expr(plan: &Plan) -> TokenStream {
    let private = private_module_path(plan);
    match &plan.locker {
        None => quote_spanned!(Span::mixed_site()=> #private::installed()),
        Some(expr) => {
            let borrowed = borrow_expr_tokens(expr);
            quote_spanned!(hygienic_span_at(expr)=> #private::locker(#borrowed))
        }
    }
}

fn set_option_statement(
    plan: &Plan,
    OptionSetterCall { name, value: amount }: &OptionSetterCall,
) -> TokenStream {
    let span = Span::mixed_site();
    let private = private_module_path(plan);
    let function = syn::Ident::new(name, span);
    match amount {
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
        Some(OptionValue::Expr(expr)) if function == "schedule" => {
            let borrowed = borrow_expr_tokens(expr);
            quote_spanned! {span=>
                {
                    static __LOCKATTR_SCHEDULE: #private::ScheduleCache = #private::ScheduleCache::new();
                    #private::#function(&mut __lockattr_options, #borrowed, &__LOCKATTR_SCHEDULE);
                }
            }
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

/// A span with macro hygiene, whose errors point at `tokens`.
fn hygienic_span_at(tokens: &impl ToTokens) -> Span {
    Span::mixed_site().located_at(tokens.span())
}

fn private_module_path(plan: &Plan) -> TokenStream {
    let krate = &plan.krate;
    quote_spanned!(Span::mixed_site()=> #krate::__private)
}
