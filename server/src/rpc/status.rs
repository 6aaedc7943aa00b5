//! Maps each error to etcd's status code and message. Some clients recognise errors by the message, others by the code,
//! so neither may change.
use tonic::{Code, Status};

use crate::error::{Error, Invalid, MembersError, NotNow, Refusal, Unknown};

/// Converts an error to the status that the client sees.
pub(crate) fn of(error: impl Into<Error>) -> Status {
    let error = error.into();
    if let Error::NotNow(NotNow::Unsupported(what)) = error {
        return Status::unimplemented(format!("{what} is not supported by this version of Bramble"));
    }

    if let Error::NotNow(NotNow::AnswerTooLarge { bytes, max }) = error {
        // The message that a Go server returns when its response is too large.
        return Status::resource_exhausted(format!(
            "grpc: trying to send message larger than max ({bytes} vs. {max})"
        ));
    }
    let (code, text) = row(&error);
    Status::new(code, text)
}

/// Returns the status for a stream or request when the member is stopping. The code must not be Canceled or OK: the
/// client would assume that it had ended the RPC itself, and would not retry.
pub(crate) fn stopped() -> Status {
    of(NotNow::Stopped)
}

/// Returns the status for a stream that requires a leader while the member has no leader.
pub(crate) fn no_leader() -> Status {
    of(NotNow::NoLeader)
}

/// Returns the only status after which all versions of etcd's Go client repeat a write, on their next endpoint. It is what
/// gRPC reports for a stopped member. The request must have had no effect.
pub(super) fn no_connection() -> Status {
    Status::unavailable("there is no connection available")
}

/// The table.
fn row(error: &Error) -> (Code, &'static str) {
    match error {
        Error::Invalid(invalid) => invalid_row(invalid),
        Error::Refused(refusal) => refusal_row(refusal),
        Error::NotNow(not_now) => not_now_row(*not_now),
        Error::Unknown(unknown) => unknown_row(*unknown),
        Error::Members(refused) => members_row(*refused),
    }
}

#[deny(clippy::wildcard_enum_match_arm, reason = "each variant needs a row")]
fn invalid_row(invalid: &Invalid) -> (Code, &'static str) {
    use Code::{InvalidArgument, OutOfRange, Unimplemented};
    match invalid {
        Invalid::EmptyKey => (InvalidArgument, "etcdserver: key is not provided"),
        Invalid::ValueProvided => (InvalidArgument, "etcdserver: value is provided"),
        Invalid::LeaseProvided => (InvalidArgument, "etcdserver: lease is provided"),
        // etcd returns this same message for an operation with no field set.
        Invalid::EmptyOp => (InvalidArgument, "etcdserver: key not found"),
        // etcd has no separate depth limit; each nesting level counts towards the limit on operations.
        Invalid::TooManyOps { .. } | Invalid::TooDeep { .. } => {
            (InvalidArgument, "etcdserver: too many operations in txn request")
        }
        Invalid::DuplicateKey => (InvalidArgument, "etcdserver: duplicate key given in txn request"),
        Invalid::SortOption => (InvalidArgument, "etcdserver: invalid sort option"),
        // Kubernetes falls back to its own pagination only for this exact code.
        Invalid::SortedPages => (Unimplemented, "RangeStream does not support custom sort orders"),
        Invalid::FilteredPages => (Unimplemented, "RangeStream does not support revision filters"),
        Invalid::TtlTooLarge { .. } => (OutOfRange, "etcdserver: too large lease TTL"),
        // This is the error message of Go's bcrypt package, which etcd forwards without a status code.
        Invalid::PasswordTooLong => (Code::Unknown, "bcrypt: password length exceeds 72 bytes"),
        Invalid::DowngradeFormat => (InvalidArgument, "etcdserver: wrong downgrade target version format"),
        Invalid::DowngradeTarget => (InvalidArgument, "etcdserver: invalid downgrade target version"),
        _ => (InvalidArgument, "bramble: invalid request"),
    }
}

#[deny(clippy::wildcard_enum_match_arm, reason = "each variant needs a row")]
fn refusal_row(refusal: &Refusal) -> (Code, &'static str) {
    use Code::{FailedPrecondition, InvalidArgument, PermissionDenied};
    match refusal {
        Refusal::KeyNotFound => (InvalidArgument, "etcdserver: key not found"),
        Refusal::Compacted { .. } => {
            (Code::OutOfRange, "etcdserver: mvcc: required revision has been compacted")
        }
        Refusal::Future { .. } => {
            (Code::OutOfRange, "etcdserver: mvcc: required revision is a future revision")
        }
        Refusal::LeaseNotFound => (Code::NotFound, "etcdserver: requested lease not found"),
        Refusal::LeaseExists => (FailedPrecondition, "etcdserver: lease already exists"),
        // This error occurs only for the leader's internal commands, and no client waits for those.
        Refusal::Overtaken => (Code::Unavailable, "etcdserver: leader changed"),
        Refusal::NoSpace => (Code::ResourceExhausted, "etcdserver: mvcc: database space exceeded"),
        Refusal::Corrupt => (Code::DataLoss, "etcdserver: corrupt cluster"),
        Refusal::DowngradeInProgress => {
            (FailedPrecondition, "etcdserver: cluster has a downgrade job in progress")
        }
        Refusal::NoDowngrade => (FailedPrecondition, "etcdserver: no inflight downgrade job"),
        Refusal::RootUserNotFound => (FailedPrecondition, "etcdserver: root user does not exist"),
        Refusal::RootRoleNotGranted => (FailedPrecondition, "etcdserver: root user does not have root role"),
        Refusal::UserExists => (FailedPrecondition, "etcdserver: user name already exists"),
        Refusal::UserEmpty => (InvalidArgument, "etcdserver: user name is empty"),
        Refusal::UserNotFound => (FailedPrecondition, "etcdserver: user name not found"),
        Refusal::RoleExists => (FailedPrecondition, "etcdserver: role name already exists"),
        Refusal::RoleEmpty => (InvalidArgument, "etcdserver: role name is empty"),
        Refusal::RoleNotFound => (FailedPrecondition, "etcdserver: role name not found"),
        Refusal::AuthFailed => {
            (InvalidArgument, "etcdserver: authentication failed, invalid user ID or password")
        }
        // etcd sends this error without a code.
        Refusal::NoPasswordUser => {
            (Code::Unknown, "auth: authentication failed, password was given for no password user")
        }
        Refusal::PermissionNotGiven => (InvalidArgument, "etcdserver: permission not given"),
        Refusal::PermissionDenied => (PermissionDenied, "etcdserver: permission denied"),
        Refusal::RoleNotGranted => (FailedPrecondition, "etcdserver: role is not granted to the user"),
        Refusal::PermissionNotGranted => {
            (FailedPrecondition, "etcdserver: permission is not granted to the role")
        }
        Refusal::AuthNotEnabled => (FailedPrecondition, "etcdserver: authentication is not enabled"),
        Refusal::InvalidAuthManagement => (InvalidArgument, "etcdserver: invalid auth management"),
        Refusal::AuthRevisionOld => (InvalidArgument, "etcdserver: revision of auth store is old"),
        _ => (FailedPrecondition, "bramble: request refused"),
    }
}

fn not_now_row(not_now: NotNow) -> (Code, &'static str) {
    use Code::{
        FailedPrecondition, InvalidArgument, ResourceExhausted, Unauthenticated, Unavailable, Unimplemented,
    };
    match not_now {
        NotNow::NoLeader => (Unavailable, "etcdserver: no leader"),
        NotNow::Stopped | NotNow::Failed => (Unavailable, "etcdserver: server stopped"),
        // etcd defines this code for the error, but actually sends Unknown. Clients that check the code expect the
        // defined code.
        NotNow::TooManyRequests => (ResourceExhausted, "etcdserver: too many requests"),
        NotNow::AnswerTooLarge { .. } => (ResourceExhausted, "grpc: trying to send message larger than max"),
        NotNow::TooLarge => (InvalidArgument, "etcdserver: request is too large"),
        NotNow::LeaderChanged => (Unavailable, "etcdserver: leader changed"),
        NotNow::ReadTimedOut => (Unavailable, "etcdserver: request timed out"),
        NotNow::InvalidToken => (Unauthenticated, "etcdserver: invalid auth token"),
        // etcd sends this error without a code.
        NotNow::VerifyOnly => (Code::Unknown, "auth: token signing attempted with verify-only key"),
        NotNow::NotLeading => (FailedPrecondition, "etcdserver: not leader"),
        NotNow::BadTransferee => (FailedPrecondition, "etcdserver: bad leader transferee"),
        // etcd sends this error without a code.
        NotNow::TransferTimedOut => {
            (Code::Unknown, "etcdserver: request timed out, leader transfer took too long")
        }
        NotNow::Learner => (FailedPrecondition, "etcdserver: rpc not supported for learner"),
        NotNow::RootPasswordIsSet => (
            FailedPrecondition,
            "bramble: authentication stays enabled while a root password is set; restart all members without \
             ETCD_ROOT_PASSWORD and ETCD_ROOT_PASSWORD_FILE, and repeat this command",
        ),
        NotNow::Unsupported(_) => (Unimplemented, "not supported by this version of Bramble"),
    }
}

fn members_row(refused: MembersError) -> (Code, &'static str) {
    use Code::{FailedPrecondition, InvalidArgument, NotFound, Unavailable};
    match refused {
        MembersError::InvalidUrls => (InvalidArgument, "etcdserver: given member URLs are invalid"),
        MembersError::HasWitness => (
            Code::FailedPrecondition,
            "bramble: earlier versions do not support the cluster's witness; run `bramblectl witness remove` first",
        ),
        MembersError::Deaf => (
            FailedPrecondition,
            "no other machine can reach this member: start it with `bramble init` (the service: `sudo bramble init --service`), or with \
             --listen-peer-urls=https://ADDRESS:2380 and --initial-advertise-peer-urls=https://ADDRESS:2380",
        ),
        MembersError::NotFound => (NotFound, "etcdserver: member not found"),
        MembersError::IdExists => (FailedPrecondition, "etcdserver: member ID already exist"),
        MembersError::UrlsExist => (FailedPrecondition, "etcdserver: Peer URLs already exists"),
        MembersError::NotALearner => (FailedPrecondition, "etcdserver: can only promote a learner member"),
        MembersError::NotInSync => {
            (FailedPrecondition, "etcdserver: can only promote a learner member which is in sync with leader")
        }
        MembersError::TooManyLearners => {
            (FailedPrecondition, "etcdserver: too many learner members in cluster")
        }
        // etcd declares a code for this error, but sends the error without it.
        MembersError::NotEnoughStarted => {
            (Code::Unknown, "etcdserver: re-configuration failed due to not enough started members")
        }
        MembersError::Unhealthy => (Unavailable, "etcdserver: unhealthy cluster"),
    }
}

fn unknown_row(unknown: Unknown) -> (Code, &'static str) {
    match unknown {
        Unknown::TimedOut => (Code::Unavailable, "etcdserver: request timed out"),
        // "leader changed" would wrongly imply that nothing was written.
        Unknown::LeaderLost => {
            (Code::Unavailable, "etcdserver: request timed out, possibly due to previous leader failure")
        }
        Unknown::Stopped => (Code::Unavailable, "etcdserver: server stopped"),
        // "too many requests" would wrongly imply that nothing was written.
        Unknown::AnswerLeftOut => (Code::ResourceExhausted, "grpc: trying to send message larger than max"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// etcd's table, written independently of the one above: the number of the code, then the text.
    #[test]
    fn every_error_has_etcds_code_and_text() {
        let table: [(Error, i32, &str); 68] = [
            (Invalid::PasswordTooLong.into(), 2, "bcrypt: password length exceeds 72 bytes"),
            (NotNow::InvalidToken.into(), 16, "etcdserver: invalid auth token"),
            (NotNow::VerifyOnly.into(), 2, "auth: token signing attempted with verify-only key"),
            (Invalid::EmptyKey.into(), 3, "etcdserver: key is not provided"),
            (Invalid::ValueProvided.into(), 3, "etcdserver: value is provided"),
            (Invalid::LeaseProvided.into(), 3, "etcdserver: lease is provided"),
            (Invalid::EmptyOp.into(), 3, "etcdserver: key not found"),
            (
                Invalid::TooManyOps { count: 129, max: 128 }.into(),
                3,
                "etcdserver: too many operations in txn request",
            ),
            (Invalid::TooDeep { max: 64 }.into(), 3, "etcdserver: too many operations in txn request"),
            (Invalid::DuplicateKey.into(), 3, "etcdserver: duplicate key given in txn request"),
            (Invalid::SortOption.into(), 3, "etcdserver: invalid sort option"),
            (Invalid::SortedPages.into(), 12, "RangeStream does not support custom sort orders"),
            (Invalid::FilteredPages.into(), 12, "RangeStream does not support revision filters"),
            (Invalid::TtlTooLarge { ttl_s: 9_000_000_001 }.into(), 11, "etcdserver: too large lease TTL"),
            (Refusal::KeyNotFound.into(), 3, "etcdserver: key not found"),
            (
                Refusal::Compacted { wanted: 1, compacted: 2 }.into(),
                11,
                "etcdserver: mvcc: required revision has been compacted",
            ),
            (
                Refusal::Future { wanted: 2, current: 1 }.into(),
                11,
                "etcdserver: mvcc: required revision is a future revision",
            ),
            (Refusal::LeaseNotFound.into(), 5, "etcdserver: requested lease not found"),
            (Refusal::LeaseExists.into(), 9, "etcdserver: lease already exists"),
            (Refusal::Overtaken.into(), 14, "etcdserver: leader changed"),
            (Invalid::DowngradeFormat.into(), 3, "etcdserver: wrong downgrade target version format"),
            (Invalid::DowngradeTarget.into(), 3, "etcdserver: invalid downgrade target version"),
            (Refusal::DowngradeInProgress.into(), 9, "etcdserver: cluster has a downgrade job in progress"),
            (Refusal::NoDowngrade.into(), 9, "etcdserver: no inflight downgrade job"),
            (Refusal::NoSpace.into(), 8, "etcdserver: mvcc: database space exceeded"),
            (Refusal::Corrupt.into(), 15, "etcdserver: corrupt cluster"),
            (Refusal::RootUserNotFound.into(), 9, "etcdserver: root user does not exist"),
            (Refusal::RootRoleNotGranted.into(), 9, "etcdserver: root user does not have root role"),
            (Refusal::UserExists.into(), 9, "etcdserver: user name already exists"),
            (Refusal::UserEmpty.into(), 3, "etcdserver: user name is empty"),
            (Refusal::UserNotFound.into(), 9, "etcdserver: user name not found"),
            (Refusal::RoleExists.into(), 9, "etcdserver: role name already exists"),
            (Refusal::RoleEmpty.into(), 3, "etcdserver: role name is empty"),
            (Refusal::RoleNotFound.into(), 9, "etcdserver: role name not found"),
            (Refusal::AuthFailed.into(), 3, "etcdserver: authentication failed, invalid user ID or password"),
            (
                Refusal::NoPasswordUser.into(),
                2,
                "auth: authentication failed, password was given for no password user",
            ),
            (Refusal::PermissionNotGiven.into(), 3, "etcdserver: permission not given"),
            (Refusal::PermissionDenied.into(), 7, "etcdserver: permission denied"),
            (Refusal::RoleNotGranted.into(), 9, "etcdserver: role is not granted to the user"),
            (Refusal::PermissionNotGranted.into(), 9, "etcdserver: permission is not granted to the role"),
            (Refusal::AuthNotEnabled.into(), 9, "etcdserver: authentication is not enabled"),
            (Refusal::InvalidAuthManagement.into(), 3, "etcdserver: invalid auth management"),
            (Refusal::AuthRevisionOld.into(), 3, "etcdserver: revision of auth store is old"),
            (NotNow::NoLeader.into(), 14, "etcdserver: no leader"),
            (NotNow::Stopped.into(), 14, "etcdserver: server stopped"),
            (NotNow::TooManyRequests.into(), 8, "etcdserver: too many requests"),
            (NotNow::TooLarge.into(), 3, "etcdserver: request is too large"),
            (NotNow::LeaderChanged.into(), 14, "etcdserver: leader changed"),
            (NotNow::ReadTimedOut.into(), 14, "etcdserver: request timed out"),
            (NotNow::NotLeading.into(), 9, "etcdserver: not leader"),
            (NotNow::BadTransferee.into(), 9, "etcdserver: bad leader transferee"),
            (
                NotNow::TransferTimedOut.into(),
                2,
                "etcdserver: request timed out, leader transfer took too long",
            ),
            (NotNow::Learner.into(), 9, "etcdserver: rpc not supported for learner"),
            (MembersError::InvalidUrls.into(), 3, "etcdserver: given member URLs are invalid"),
            (MembersError::NotFound.into(), 5, "etcdserver: member not found"),
            (MembersError::IdExists.into(), 9, "etcdserver: member ID already exist"),
            (MembersError::UrlsExist.into(), 9, "etcdserver: Peer URLs already exists"),
            (MembersError::NotALearner.into(), 9, "etcdserver: can only promote a learner member"),
            (
                MembersError::NotInSync.into(),
                9,
                "etcdserver: can only promote a learner member which is in sync with leader",
            ),
            (MembersError::TooManyLearners.into(), 9, "etcdserver: too many learner members in cluster"),
            (
                MembersError::NotEnoughStarted.into(),
                2,
                "etcdserver: re-configuration failed due to not enough started members",
            ),
            (MembersError::Unhealthy.into(), 14, "etcdserver: unhealthy cluster"),
            (NotNow::Unsupported("Hash").into(), 12, "Hash is not supported by this version of Bramble"),
            (Unknown::TimedOut.into(), 14, "etcdserver: request timed out"),
            (
                Unknown::LeaderLost.into(),
                14,
                "etcdserver: request timed out, possibly due to previous leader failure",
            ),
            (Unknown::Stopped.into(), 14, "etcdserver: server stopped"),
            (Unknown::AnswerLeftOut.into(), 8, "grpc: trying to send message larger than max"),
            (
                NotNow::AnswerTooLarge { bytes: 3, max: 2 }.into(),
                8,
                "grpc: trying to send message larger than max (3 vs. 2)",
            ),
        ];

        for (error, code, text) in table {
            let name = format!("{error:?}");
            let status = of(error);
            assert_eq!((i32::from(status.code()), status.message()), (code, text), "{name}");
        }
    }
}
