//! Reads who waits for a key.

use std::sync::Arc;

use redis::{Cmd, Value};

use super::{Records, as_str, list_key};
use crate::error::StoreError;
use crate::lease::Waiters;
use crate::store::adapter::cas::CasBackend as _;
use crate::store::adapter::waitlist::on_demand;
use crate::store::backend::redis::codec::{append_key_count_and_keys, as_array, parse_holder};
use crate::store::backend::redis::connection::StoreConnection;
use crate::store::backend::redis::connection::transport::node::Node;
use crate::store::backend::redis::queries::READ_WAITERS;

/// The waiters in the key's queue, or those in its on-demand waitlist if they are more.
pub(crate) async fn read(connection: &Arc<StoreConnection>, key: &str) -> Result<Waiters, StoreError> {
    let fill = |command: &mut Cmd, _: &Node| append_key_count_and_keys(command, [key]);
    let response = connection.run_script(key, &READ_WAITERS, &fill).await?.value;
    let answer = as_array(&response)?;
    let processes = answer.iter().skip(1).map(|holder| as_str(holder).map(parse_holder));
    let mut waiters =
        Waiters::queued(processes.collect::<Result<_, _>>()?, answer.first() == Some(&Value::Int(1)));
    if waiters.is_lower_bound || !super::locks::supports_granting_queue(connection) {
        let listed = on_demand::waiters(&Records::of(connection).read(&list_key(key)).await?);
        waiters.count = waiters.count.max(listed.count);
        waiters.is_lower_bound = true;
    }
    Ok(waiters)
}
