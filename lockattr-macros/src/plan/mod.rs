//! Second stage: validates the arguments and the item.
//!
//! Invariant: a `Plan` has passed every check that is possible on tokens, so expanding it cannot fail.

use std::collections::BTreeSet;

use proc_macro2::{Ident, TokenStream};
use quote::{ToTokens, quote};
use syn::Expr;

use crate::attr::{Args, Given, Value, takes};
use crate::diag::Errors;
use crate::item::{Form, Item};
use crate::names::{self, Names};
use crate::value::{self, Amount};

mod keys;
mod settings;
pub(crate) use keys::{Key, Rendered, free};

/// Everything that is needed to generate the code.
pub(crate) struct Plan {
    pub(crate) item: Item,
    /// The path of the `lockattr` crate.
    pub(crate) krate: TokenStream,
    pub(crate) keys: Vec<Key>,
    /// The calls that set the options, in a fixed order that does not depend on the order of the arguments.
    pub(crate) settings: Vec<Setting>,
    pub(crate) on_busy: OnBusy,
    pub(crate) on_error: OnError,
    pub(crate) detached: bool,
    pub(crate) lease: Option<Ident>,
    pub(crate) locker: Option<Expr>,
    /// The arguments of the function that the options read.
    pub(crate) used: BTreeSet<String>,
}

/// A call of the runtime's function `name`.
pub(crate) struct Setting {
    pub(crate) name: &'static str,
    pub(crate) amount: Option<Amount>,
}

pub(crate) enum OnBusy {
    Error,
    Skip,
    Value(Expr),
}

/// How a lock error is handled.
pub(crate) enum OnError {
    Return,
    Panic,
    /// A function that converts it to the locked function's error type.
    Map(Expr),
    /// A function that converts it to the whole return value.
    Handle(Expr),
}

impl OnBusy {
    fn value(&self) -> Option<&Expr> {
        if let Self::Value(value) = self { Some(value) } else { None }
    }
}

impl OnError {
    fn function(&self) -> Option<&Expr> {
        if let Self::Map(function) | Self::Handle(function) = self { Some(function) } else { None }
    }
}

impl Plan {
    /// Validates everything. If this adds to `errors`, the plan must not be expanded.
    pub(crate) fn new(args: &Args, item: Item, errors: &mut Errors) -> Self {
        let names = Names::of(&item);
        let keys = keys::keys(args, &names, errors);
        let settings = settings::settings(args, &keys, errors);
        let on_busy = on_busy(args.on_busy.as_ref(), errors);
        let on_error = on_error(args.on_error.as_ref(), errors);
        let release = one_of(args.release.as_ref(), ["awaited", "detached"], errors);
        let held_name = lease(args, &names, errors);
        let locker = expr(args.locker.as_ref()).cloned();
        let krate = krate(args.krate.as_ref(), errors);
        let mut used = names::used(&names, &keys, &settings);
        let values = [on_busy.value(), on_error.function(), locker.as_ref()];
        values.into_iter().flatten().for_each(|expr| names::in_tokens(&names, expr, &mut used));
        let detached = release == Some("detached");
        let plan =
            Self { item, krate, keys, settings, on_busy, on_error, detached, lease: held_name, locker, used };
        plan.check_output(errors);
        plan.check_on_lost(args, errors);
        plan
    }

    fn check_on_lost(&self, args: &Args, errors: &mut Errors) {
        if let (Form::Blocking, Some(on_lost)) = (&self.item.form, expr(args.on_lost.as_ref()))
            && value::word(on_lost).as_deref() == Some("cancel")
        {
            errors.on(
                on_lost,
                "only an `async fn` can be cancelled; remove `on_lost`, add `held = held`, and call \
                 `held.check()` wherever the body can stop",
            );
        }
    }

    /// Reports a return type that can never hold an error, regardless of type aliases.
    fn check_output(&self, errors: &mut Errors) {
        let syn::ReturnType::Type(_, ty) = &self.item.sig.output else { return };
        if matches!(self.item.form, Form::Boxed { .. }) {
            return;
        }
        if matches!(**ty, syn::Type::Never(_)) && (!self.panics() || !matches!(self.on_busy, OnBusy::Error)) {
            errors.on(
                ty,
                "a function that returns `!` cannot return a lock error; set `on_error = panic` and omit `on_busy`",
            );
        }
        if matches!(**ty, syn::Type::ImplTrait(_)) && self.needs_result() {
            errors.on(ty, "a locked function must return a `Result`; return `Result<impl .., E>` where `E: From<LockError>`, or set `on_error` to `handle(<function>)` or `panic`");
        }
    }

    /// Whether a lock error is returned as an `Err`. Otherwise the function may return anything.
    pub(crate) fn needs_result(&self) -> bool {
        matches!(self.on_error, OnError::Return | OnError::Map(_))
    }

    fn panics(&self) -> bool {
        matches!(self.on_error, OnError::Panic)
    }

    /// Whether the function is declared never to return.
    pub(crate) fn never_returns(&self) -> bool {
        matches!(&self.item.sig.output, syn::ReturnType::Type(_, ty) if matches!(**ty, syn::Type::Never(_)))
    }
}

/// The argument's expression, if it has one.
fn expr(arg: Option<&Given>) -> Option<&Expr> {
    match &arg?.value {
        Value::Expr(expr) => Some(expr),
        Value::Flag | Value::Wrong => None,
    }
}

fn one_of(arg: Option<&Given>, words: [&'static str; 2], errors: &mut Errors) -> Option<&'static str> {
    let expr = expr(arg)?;
    let word = value::word(expr);
    let found = words.into_iter().find(|known| word.as_deref() == Some(known));
    if found.is_none() {
        wrong_word(&arg?.name.to_string(), expr, errors);
    }
    found
}

fn wrong_word(name: &str, expr: &Expr, errors: &mut Errors) {
    errors.on(expr, format!("invalid value for `{name}`; expected {}{}", takes(name), value::unquoted(expr)));
}

/// The argument of `word(argument)`.
fn called<'a>(expr: &'a Expr, word: &str) -> Option<&'a Expr> {
    match value::peeled(expr) {
        Expr::Call(call) if value::word(&call.func).as_deref() == Some(word) && call.args.len() == 1 => {
            call.args.first()
        }
        _ => None,
    }
}

fn on_busy(arg: Option<&Given>, errors: &mut Errors) -> OnBusy {
    let Some(expr) = expr(arg) else { return OnBusy::Error };
    match (value::word(expr).as_deref(), called(expr, "value")) {
        (_, Some(value)) => return OnBusy::Value(value.clone()),
        (Some("skip"), _) => return OnBusy::Skip,
        (Some("error"), _) => {}
        _ => wrong_word("on_busy", expr, errors),
    }
    OnBusy::Error
}

fn on_error(arg: Option<&Given>, errors: &mut Errors) -> OnError {
    let Some(expr) = expr(arg) else { return OnError::Return };
    if let Some(function) = called(expr, "handle") {
        return OnError::Handle(function.clone());
    }
    match (value::word(expr).as_deref(), called(expr, "map")) {
        (_, Some(function)) => return OnError::Map(function.clone()),
        (Some("panic"), _) => return OnError::Panic,
        (Some("return"), _) => {}
        _ => wrong_word("on_error", expr, errors),
    }
    OnError::Return
}

/// The variable through which the body accesses the lock. `lease` is an alias of `held`.
fn lease(args: &Args, names: &Names<'_>, errors: &mut Errors) -> Option<Ident> {
    if let (Some(_), Some(held)) = (&args.lease, &args.held) {
        errors.on(&held.name, "`lease` is an alias of `held`; remove one");
    }
    let arg = args.lease.as_ref().or(args.held.as_ref())?;
    let expr = expr(Some(arg))?;
    let ident = match value::peeled(expr) {
        Expr::Path(path) => path.path.get_ident().filter(|ident| *ident != "self" && *ident != "Self"),
        _ => None,
    };
    match ident {
        Some(ident) if names.get(&ident.to_string()).is_some() => {
            errors.on(ident, format!("`{ident}` would shadow a function argument; choose another name"));
            None
        }
        Some(ident) => Some(ident.clone()),
        None => {
            let name = &arg.name;
            errors.on(
                expr,
                format!(
                    "invalid value for `{name}`; expected {}{}",
                    takes(&name.to_string()),
                    value::unquoted(expr)
                ),
            );
            None
        }
    }
}

fn krate(arg: Option<&Given>, errors: &mut Errors) -> TokenStream {
    let Some(expr) = expr(arg) else { return quote!(::lockattr) };
    if let Expr::Path(path) = value::peeled(expr)
        && path.qself.is_none()
    {
        return path.to_token_stream();
    }
    errors.on(expr, format!("invalid value for `crate`; expected {}", takes("crate")));
    quote!(::lockattr)
}
