//! Audit findings that several backends report.

/// The finding for a cluster that cannot tolerate the loss of one member.
pub(crate) const FEW_MEMBERS_FINDING: &str = "the cluster has fewer than three members, so locking stops while one is down, \
                                      and a single member loses all locks with its disk; add members";
