//! Records in the format of the CLI's `--json`. That omits fields, so there is no `Deserialize`.

use serde::ser::{Serialize, SerializeStruct as _, Serializer};

use super::view::{
    duration_to_json_millis, format_timestamp, holders_with_shares, remaining_ttl_or_min_hold,
    run_outcome_name, time_since_acquired, total_permits,
};
use super::{Holder, LastRun, Record, RecordState, Share};

/// Writes a struct. serde's derive would need a copy of each type, and add to the build time.
macro_rules! serialize_struct {
    ($serializer:ident, $name:literal { $($field:literal: $value:expr,)* }) => {{
        let mut fields = $serializer.serialize_struct($name, [$($field),*].len())?;
        $(fields.serialize_field($field, &$value)?;)*
        fields.end()
    }};
}

impl Serialize for Record {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let state = match self.state {
            RecordState::Free => "free",
            RecordState::Held { .. } => "held",
            RecordState::Shared { .. } => "shared",
            RecordState::Kept { .. } => "kept",
        };
        let waiters = self.waiters.as_ref();
        serialize_struct!(serializer, "Record" {
            "key": *self.key,
            "state": state,
            "paused": self.is_paused,
            "holders": holders_with_shares(self).map(HolderWithShare).collect::<Vec<_>>(),
            "permits": total_permits(&self.state),
            "held_ms": time_since_acquired(&self.state).map(duration_to_json_millis),
            "expires_in_ms": remaining_ttl_or_min_hold(&self.state).map(duration_to_json_millis),
            "token": self.token.get(),
            "last_run": self.last_run,
            "waiting": waiters.filter(|it| it.count > 0 || !it.is_lower_bound).map(|it| it.count),
            "waiting_is_lower_bound": waiters.map(|it| it.is_lower_bound),
            "waiters": waiters.iter().flat_map(|it| &it.processes).map(|it| &**it).collect::<Vec<_>>(),
        })
    }
}

impl Serialize for LastRun {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serialize_struct!(serializer, "LastRun" {
            "outcome": run_outcome_name(self),
            "holder": self.holder.as_deref(),
            "started_at": format_timestamp(self.started_at),
            "age_ms": duration_to_json_millis(self.age),
            "last_success_at": self.last_success.map(format_timestamp),
        })
    }
}

impl Serialize for Holder {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serialize_struct!(serializer, "Holder" { "host": self.host, "pid": self.pid, "label": self.label, })
    }
}

struct HolderWithShare<'a>((&'a Holder, Option<Share>));

impl Serialize for HolderWithShare<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let (holder, share) = self.0;
        serialize_struct!(serializer, "HolderWithShare" {
            "host": holder.host,
            "pid": holder.pid,
            "label": holder.label,
            "held_ms": share.map(|share| duration_to_json_millis(share.age)),
            "token": share.map(|share| share.token.get()),
        })
    }
}
