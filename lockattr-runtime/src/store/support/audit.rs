//! Audit findings that several backends report.

/// What an audit finds where one server more or less decides.
pub(crate) const FEW_MEMBERS: &str = "the cluster has fewer than three members: nobody gets a lock while one is down, and the \
                                      locks are lost with its disk if it is the only one";
