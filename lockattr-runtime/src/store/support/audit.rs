//! Audit findings that several backends report.

/// What an audit finds where one server more or less decides.
pub(crate) const FEW_MEMBERS: &str = "the cluster has fewer than three members, so locking stops while one is down, \
                                      and a single member loses all locks with its disk; add members";
