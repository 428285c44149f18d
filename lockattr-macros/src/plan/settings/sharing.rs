//! `mode` and `permits`: whether other holders may have the key at the same time.

use syn::Expr;

use crate::attr::Args;
use crate::diag::Errors;
use crate::plan::{Setting, expr, one_of};
use crate::value;

pub(super) fn settings(args: &Args, errors: &mut Errors) -> Vec<Setting> {
    let reads = one_of(args.mode.as_ref(), ["write", "read"], errors) == Some("read");
    let permits = expr(args.permits.as_ref()).and_then(|expr| permits(expr, errors));
    if let (Some(_), Some(arg)) = (&args.mode, &args.permits) {
        errors.on(&arg.name, "`mode` and `permits` are mutually exclusive; remove one");
    }
    if let Some(arg) = args.once_per.as_ref().filter(|_| reads || args.permits.is_some()) {
        errors.on(
            &arg.name,
            "`once_per` requires an exclusive lock; remove it, or remove `mode = read` or `permits`",
        );
    }
    let read = reads.then_some(Setting { name: "read", amount: None });
    read.into_iter().chain(permits).collect()
}

fn permits(expr: &Expr, errors: &mut Errors) -> Option<Setting> {
    match value::permits(expr) {
        Ok(count) => Some(Setting { name: "permits", amount: Some(count) }),
        Err(message) => {
            errors.on(expr, message);
            None
        }
    }
}
