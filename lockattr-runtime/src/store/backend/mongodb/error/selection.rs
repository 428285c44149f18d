//! Explains why the driver found no writable server, from its description of the topology.

use super::{AuthFailure, PossibleElectionError, TOO_MANY_ITERATIONS};
use crate::error::StoreError;
use crate::store::support::tls;

/// Converts the driver's error for finding no writable server. `message` is the driver's, and describes the state of
/// each server.
pub(super) fn server_selection_error(message: &str) -> StoreError {
    // Check for a rejected login first. The driver treats a server that rejected a login as unreachable until its next
    // check, which would make a wrong password look like an election.
    let text = message.to_ascii_lowercase();
    if text.contains("authentication failed") || text.contains("authenticationfailed") {
        StoreError::refused(AuthFailure::Rejected).not_retryable()
    } else if text.contains(TOO_MANY_ITERATIONS) {
        StoreError::refused(AuthFailure::TooManyIterations).not_retryable()
    } else if indicates_election(message) {
        let why =
            stale_primary_message(message).unwrap_or("the MongoDB replica set has no primary at the moment");
        StoreError::refused(PossibleElectionError(why.to_owned()))
    } else if server_descriptions(message)
        .any(|server| server.contains("Type: Unknown") && !server.contains("Error"))
    {
        // A server of unknown type without an error is still in its first handshake, which can outlast the server
        // selection timeout if the server is distant. `PossibleElectionError` makes the request retry.
        StoreError::refused(PossibleElectionError(unreachable_message(message)))
    } else {
        StoreError::refused(unreachable_message(message))
            .not_retryable_if(indicates_misconfiguration(message))
    }
}

/// Splits the driver's server selection message into one description per server, each starting with the address.
fn server_descriptions(message: &str) -> impl Iterator<Item = &str> {
    message.split("Address: ").skip(1)
}

/// Whether the driver's server selection message shows a problem that retrying cannot fix: an incompatible version, a
/// wrong replica set name, or a wrong certificate or protocol on every server.
fn indicates_misconfiguration(message: &str) -> bool {
    if message.contains(" wire version ") {
        return true;
    }
    let Some((_, servers)) = message.split_once("Address:") else {
        return message.contains("ReplicaSetNoPrimary");
    };
    servers
        .split("Address:")
        .all(|server| tls::explain_certificate_error(server).is_some() || server.contains("wire protocol"))
}

/// Whether the driver's server selection message lists a reachable secondary, which could become the primary. A listed
/// primary does not rule out an election, since the driver may not have noticed yet that it is gone.
fn indicates_election(message: &str) -> bool {
    message.contains("Type: ReplicaSet") && message.contains("Type: RsSecondary")
}

/// The driver rejects a primary that is older than one it has seen. An ordinary election can cause that briefly too.
fn stale_primary_message(message: &str) -> Option<&'static str> {
    message.contains("stale due to electionId").then_some(
        "the MongoDB primary is older than one that this process has seen; if that outlasts an election, the replica set \
         was restored or recreated, so restart this process",
    )
}

/// Builds a short explanation from the driver's server selection message, which has no secrets but is too long to show.
fn unreachable_message(message: &str) -> String {
    let mentions = |words: &str| message.contains(words);
    if let Some(why) = stale_primary_message(message) {
        return why.to_owned();
    }
    // The advice on `directConnection` below would make Atlas's URL invalid.
    if mentions("fatal alert: InternalError") {
        return "the MongoDB server rejected the TLS handshake; on Atlas, add this host to the IP access list".to_owned();
    }

    let advice =
        tls::CertificateAdvice { cert_and_key: "`tlsCertificateKeyFile=`", ..tls::CertificateAdvice::USUAL };
    let certificate_error = tls::explain_with(advice, message);
    let why = if mentions("Connection refused") || mentions("ConnectionRefused") {
        "connection refused"
    } else if mentions("failed to lookup address") || mentions("Name or service") {
        "a host name cannot be resolved by DNS"
    } else if mentions(" wire version ") {
        "the server is too old or too new for the driver, which needs MongoDB 4.4 or later"
    } else if let Some(why) = &certificate_error {
        why
    } else if mentions("tls handshake eof") {
        "the server closed the connection during the TLS handshake; check that this is its TLS port"
    } else if mentions("wire protocol") {
        "the response is not in MongoDB's protocol; check the host and port"
    } else if mentions("ReplicaSetNoPrimary") && !mentions("Servers:") {
        "no host belongs to the requested replica set; check `replicaSet=`"
    } else if mentions("ReplicaSetNoPrimary") {
        "the replica set has no primary at the moment"
    } else {
        "no writable server responded; check the address, and whether the server requires `tls=true` or a \
         client certificate in `tlsCertificateKeyFile=`. If yours has expired, renew it, and restart this process"
    };
    if mentions("Type: ReplicaSet") && mentions("Address: ") && !mentions("Type: Rs") {
        let members: Vec<_> =
            server_descriptions(message).filter_map(|server| server.split(',').next()).collect();
        return format!(
            "no MongoDB server is available at the replica set's addresses ({}): {why}; to reach a single \
             member through a mapped port or a tunnel, add `directConnection=true`",
            members.join(", ")
        );
    }
    format!("no MongoDB server is available: {why}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::backend::mongodb::error::{auth_failure, is_caused_by_election};

    #[test]
    fn a_rejected_login_is_not_mistaken_for_an_election() {
        let error_for = |primary: &str| {
            server_selection_error(&format!(
                "Server selection timeout: None of the available servers suitable for criteria ReadPreference(Primary). \
                 Topology: {{ Type: ReplicaSetNoPrimary, Set Name: rs0, Servers: [ {{ Address: a:27017, Type: Unknown, \
                 Error: Kind: {primary}, labels: {{}} }}, {{ Address: b:27017, Type: RsSecondary }} ] }}"
            ))
        };
        for refusal in
            ["SCRAM failure: Authentication failed.", "SCRAM failure: bad auth : authentication failed"]
        {
            assert_eq!(auth_failure(&error_for(refusal)), Some(AuthFailure::Rejected), "{refusal}");
        }
        assert!(is_caused_by_election(&error_for("I/O error: connection refused")));

        let capped = error_for("SCRAM failure: iteration count too high");
        assert_eq!(auth_failure(&capped), Some(AuthFailure::TooManyIterations));
        assert!(
            !capped.is_retryable() && capped.cause_message().contains("`scramSHA256IterationCount`"),
            "{capped:?}"
        );
    }

    #[test]
    fn a_stale_primary_is_named_and_still_retried() {
        for (others, is_election) in [("", false), (", { Address: b:27017, Type: RsSecondary }", true)] {
            let error = server_selection_error(&format!(
                "Topology: {{ Type: ReplicaSetNoPrimary, Set Name: rs0, Servers: [ {{ Address: a:27017, Type: Unknown, \
                 Error: Kind: primary marked stale due to electionId/setVersion mismatch }}{others} ] }}"
            ));

            assert!(error.cause_message().contains("restart this process"), "{error:?}");
            assert!(error.is_retryable() && is_caused_by_election(&error) == is_election, "{error:?}");
        }
    }
}
