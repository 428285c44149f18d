//! A typical service that does not use lockattr yet. Only its dependencies matter.

fn main() {}
