//! The value of `label`. A template becomes `format_args!`, because a label's values are not encoded.

use quote::quote;
use syn::Expr;

use super::keys::resolve_template;
use crate::diag::Errors;
use crate::key::Purpose;
use crate::names::ArgumentScope;
use crate::value;

pub(super) fn parse(expr: &Expr, names: &ArgumentScope<'_>, errors: &mut Errors) -> Option<Expr> {
    let Some(literal) = value::string_literal(expr) else { return Some(expr.clone()) };
    let rendered = resolve_template(literal, Purpose::Label, errors, |root, errors| {
        Some(names.resolve_placeholder_root(root, literal, errors)?.1)
    })?;
    let (specs, values): (Vec<_>, Vec<_>) = rendered.values.into_iter().unzip();
    let placeholders = specs.iter().map(|spec| format!("{{:{spec}}}")).chain([String::new()]);
    let escaped = rendered.texts.iter().map(|text| text.replace('{', "{{").replace('}', "}}"));
    let format: String = escaped.zip(placeholders).flat_map(<[String; 2]>::from).collect();
    Some(Expr::Verbatim(quote!(::core::format_args!(#format #(, #values)*))))
}
