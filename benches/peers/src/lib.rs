//! The workers that use Rust libraries. The program beside this crate starts them, and those of other languages.
//!
//! They are a separate crate because all the libraries are compiled with them.

pub mod job;
mod worker;

pub use worker::work;

/// Any error. It ends a worker, or causes a library to be skipped.
pub type Failure = Box<dyn std::error::Error + Send + Sync>;
