//! Decides when the lock is released, and notices signatures whose work outlives it.

use syn::{FnArg, Type};

use super::{arg_expr, parse_keyword};
use crate::attr::Args;
use crate::diag::Errors;
use crate::item::{AnnotatedFn, FnKind, without_whitespace};

/// What precedes `Transaction` in the type names of database drivers.
const TRANSACTION_PREFIXES: [&str; 5] = ["Pg", "MySql", "Sqlite", "Database", "Db"];

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Release {
    Awaited,
    Detached,
    Unit,
}

pub(super) fn parse(args: &Args, item: &AnnotatedFn, errors: &mut Errors) -> Release {
    let arg = args.release.as_ref();
    match parse_keyword(arg, ["awaited", "detached", "unit"], errors).zip(arg_expr(arg)) {
        Some(("detached", _)) => Release::Detached,
        Some(("unit", expr)) => {
            if matches!(item.kind, FnKind::Blocking) {
                errors.push_spanned(
                    expr,
                    "`release = unit` requires an `async fn`; lock the function that commits instead",
                );
            } else if args.once_per.is_some() || args.min_hold.is_some() {
                errors.push_spanned(expr, "`once_per` and `min_hold` would miss a second call in the same unit, and count a rollback as done; lock the function that commits instead");
            }
            Release::Unit
        }
        _ => Release::Awaited,
    }
}

/// The runtime function that warns about this signature. An explicit `release` shows that the user has thought of it.
pub(super) fn warning(args: &Args, item: &AnnotatedFn) -> Option<&'static str> {
    let output = match &item.kind {
        FnKind::BoxedFuture { output, .. } => without_whitespace(output),
        _ => without_whitespace(&item.sig.output),
    };
    let is_transaction =
        |input: &FnArg| matches!(input, FnArg::Typed(input) if is_borrowed_transaction(&input.ty));
    if args.release.is_some() {
        None
    } else if item.sig.inputs.iter().any(is_transaction) || mentions_transaction(&output) {
        Some("warn_of_open_transaction")
    } else {
        let names =
            ["Stream<Item=", "TryStream<", "BoxStream<", "ReceiverStream<", "Future<Output=", "BoxFuture<"];
        (names.iter().any(|name| output.contains(name)) || mentions_associated_stream(&output))
            .then_some("warn_of_returned_stream")
    }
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
