//! The runtime of lockattr. Use the `lockattr` crate, which re-exports all of this.
#![forbid(unsafe_code)]
#![cfg_attr(docsrs, feature(doc_cfg))]

#[cfg(feature = "testing")]
pub mod conformance;
mod env;
mod error;
mod fence;
mod held;
mod keeper;
mod key;
pub mod lease;
mod lock;
mod observe;
mod options;
#[cfg(any(feature = "mysql", feature = "postgres", feature = "sqlite"))]
mod pin;
mod process;
mod registry;
mod run;
#[cfg(feature = "testing")]
mod sim;
pub mod store;
mod term;
mod time;

pub use error::{LockError, Locked, LossCause, Step, UsedWindow};
pub use fence::{FenceGate, StaleToken};
pub use held::Held;
pub use lock::{
    Blocking, Check, CheckOutcome, Guard, LockBuilder, Locker, Scope, SelfTest, current, holds, shutdown,
    unit,
};
pub use options::{LockOptions, OnLost, Wait};
#[cfg(any(feature = "mysql", feature = "postgres", feature = "sqlite"))]
pub use pin::PinTransaction;
pub use registry::{install, installed};
#[doc(hidden)]
pub use run::private as __private;
#[cfg(feature = "testing")]
pub use run::testing;
#[cfg(feature = "testing")]
pub use sim::SimMachine;
pub use time::Moment;

// The drivers whose types stand in the API, in the version that fits.
#[cfg(feature = "etcd")]
pub use etcd_client;
#[cfg(feature = "mongodb")]
pub use mongodb;
#[cfg(feature = "redis")]
pub use redis;
#[cfg(any(feature = "mysql", feature = "postgres", feature = "sqlite"))]
pub use sqlx;
pub use uuid;
#[cfg(feature = "zookeeper")]
pub use zookeeper_client;
