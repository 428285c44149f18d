//! Rejects signatures whose work outlives the lock. The macro sees only the names of types, so aliases escape.

use proc_macro2::TokenStream;
use quote::ToTokens;
use syn::{FnArg, Type, TypeParamBound, WherePredicate};

use crate::diag::Errors;
use crate::item::{AnnotatedFn, FnKind, type_argument_of, without_whitespace};

/// What precedes `Transaction` in the type names of database drivers.
const TRANSACTION_PREFIXES: [&str; 5] = ["Pg", "MySql", "Sqlite", "Database", "Db"];
/// What precedes `Connection` in the types to which a transaction of sqlx or Diesel dereferences.
const CONNECTION_PREFIXES: [&str; 5] = ["Pg", "MySql", "Mysql", "Sqlite", "Any"];
/// The drivers' traits for "a pool, a connection or a transaction", apart from sqlx's `Executor` and `Acquire`.
const EXECUTOR_TRAITS: [&str; 5] =
    ["PgExecutor", "MySqlExecutor", "SqliteExecutor", "ConnectionTrait", "GenericClient"];
const DEFERRED_TYPES: [&str; 6] =
    ["Stream<Item=", "TryStream<", "BoxStream<", "ReceiverStream<", "Future<Output=", "BoxFuture<"];

/// Call this only without an explicit `release`, which shows that the user has thought of it.
pub(super) fn check(item: &AnnotatedFn, errors: &mut Errors) {
    // `async_trait` wraps the return type in tokens of its own, so point at the part that the user wrote.
    let output: TokenStream = match (&item.kind, &item.sig.output) {
        (FnKind::BoxedFuture { output, .. }, _) => output.clone(),
        (_, syn::ReturnType::Type(_, ty)) => ty.to_token_stream(),
        (_, syn::ReturnType::Default) => TokenStream::new(),
    };
    let output_text = without_whitespace(&output);
    let argument = |test: &dyn Fn(&Type) -> bool| {
        item.sig.inputs.iter().find_map(|input| match input {
            FnArg::Typed(input) if test(type_argument_of(&input.ty, "Option").unwrap_or(&input.ty)) => {
                Some(input.ty.to_token_stream())
            }
            _ => None,
        })
    };
    let remedy = if matches!(item.kind, FnKind::Blocking) {
        "lock the function that commits instead"
    } else {
        "lock the function that commits instead, or add `release = unit` and run the transaction in `lockattr::unit`"
    };

    let transaction = argument(&is_borrowed_transaction);
    if let Some(place) = transaction.or_else(|| mentions_transaction(&output_text).then(|| output.clone())) {
        errors.push_spanned(
            place,
            format!(
                "{remedy}; this lock would be released before the commit, so updates could be lost. If this is no database \
                 transaction, or the lock need not cover its commit, add `release = awaited`"
            ),
        );
    } else if let Some(place) = argument(&|ty| may_be_in_transaction(ty, item)) {
        errors.push_spanned(
            place,
            format!(
                "can a caller pass an open transaction here? If not, add `release = awaited`, which changes nothing else. \
                 If so, this lock would be released before the commit, and updates could be lost; {remedy}"
            ),
        );
    } else if DEFERRED_TYPES.iter().any(|name| output_text.contains(name))
        || mentions_associated_stream(&output_text)
    {
        errors.push_spanned(
            output,
            "does the returned stream or future need the lock? If not, add `release = awaited`, which changes nothing \
             else. If so, it would run after the release; remove the attribute, and move a `Guard` into it",
        );
    }
}

/// Whether `ty` is one of the types as which drivers pass an open transaction to a helper.
fn may_be_in_transaction(ty: &Type, item: &AnnotatedFn) -> bool {
    match ty {
        Type::Group(group) => may_be_in_transaction(&group.elem, item),
        Type::Paren(paren) => may_be_in_transaction(&paren.elem, item),
        Type::Reference(reference) => {
            reference.mutability.is_some() && is_connection(&reference.elem)
                || may_be_in_transaction(&reference.elem, item)
        }
        Type::ImplTrait(ty) => ty.bounds.iter().any(is_executor),
        Type::TraitObject(ty) => ty.bounds.iter().any(is_executor),
        _ => bounds_of(ty, item).any(is_executor),
    }
}

fn is_connection(ty: &Type) -> bool {
    let text = without_whitespace(ty);
    let prefix = text.rsplit(':').next().and_then(|name| name.strip_suffix("Connection")).unwrap_or_default();
    CONNECTION_PREFIXES.contains(&prefix.trim_prefix("Async"))
}

fn is_executor(bound: &TypeParamBound) -> bool {
    let TypeParamBound::Trait(bound) = bound else { return false };
    bound.path.segments.last().is_some_and(|last| match &*last.ident.to_string() {
        // These names are common, but only sqlx's traits have a lifetime.
        "Executor" | "Acquire" => without_whitespace(&last.arguments).starts_with("<'"),
        name => EXECUTOR_TRAITS.contains(&name),
    })
}

/// The bounds on `ty` among the function's type parameters and in its `where` clause.
fn bounds_of<'a>(ty: &Type, item: &'a AnnotatedFn) -> impl Iterator<Item = &'a TypeParamBound> {
    let (name, generics) = (without_whitespace(ty), &item.sig.generics);
    let declared = generics.type_params().map(|param| (param.ident.to_string(), &param.bounds));
    let predicates = generics.where_clause.iter().flat_map(|clause| &clause.predicates);
    let later = predicates.filter_map(|predicate| match predicate {
        WherePredicate::Type(predicate) => {
            // As in `for<'c> &'c mut C: Executor<'c>`.
            let bounded = if let Type::Reference(reference) = &predicate.bounded_ty {
                &reference.elem
            } else {
                &predicate.bounded_ty
            };
            Some((without_whitespace(bounded), &predicate.bounds))
        }
        _ => None,
    });
    declared.chain(later).filter(move |(bounded, _)| *bounded == name).flat_map(|(_, bounds)| bounds)
}

/// Whether `ty` has a type such as `Self::EventsStream`, as tonic's streaming methods do. A bare `Self::Stream` is often a
/// connection.
fn mentions_associated_stream(ty: &str) -> bool {
    let names =
        ty.split("Self::").skip(1).filter_map(|rest| rest.split(|c: char| !c.is_alphanumeric()).next());
    names.filter_map(|name| name.strip_suffix("Stream")).any(|stem| !stem.is_empty())
}

fn mentions_transaction(ty: &str) -> bool {
    ty.match_indices("Transaction").any(|(at, word)| {
        let rest = &ty[at + word.len()..];
        match ty[..at].rsplit(|c: char| !c.is_alphanumeric()).next().unwrap_or_default() {
            "" => rest.starts_with("<'"),
            prefix => TRANSACTION_PREFIXES.contains(&prefix) && !rest.starts_with(char::is_alphanumeric),
        }
    })
}

fn is_borrowed_transaction(ty: &Type) -> bool {
    let reference = match ty {
        Type::Group(group) => return is_borrowed_transaction(&group.elem),
        Type::Reference(reference) => reference,
        _ => return false,
    };
    let text = without_whitespace(&reference.elem);
    let path = text.split('<').next().unwrap_or_default();
    match path.rsplit(':').next().unwrap_or_default() {
        // A plain `&Transaction` is more likely a payment.
        "Transaction" => reference.mutability.is_some() || text.contains("<'"),
        name => name.strip_suffix("Transaction").is_some_and(|prefix| TRANSACTION_PREFIXES.contains(&prefix)),
    }
}

#[cfg(test)]
mod tests {
    use super::mentions_transaction;

    #[test]
    fn only_a_database_transaction_counts() {
        for ty in
            ["->Result<sqlx::Transaction<'_,Postgres>>", "->DatabaseTransaction", "->(u8,DbTransaction)"]
        {
            assert!(mentions_transaction(ty), "{ty}");
        }
        for ty in ["->Result<Transaction>", "->SignedTransaction<'static>", "->Result<(),DbTransactionError>"]
        {
            assert!(!mentions_transaction(ty), "{ty}");
        }
    }
}
