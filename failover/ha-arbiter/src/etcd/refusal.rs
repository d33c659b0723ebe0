//! Classifies etcd's errors.
//!
//! etcd gives unrelated errors one gRPC code, and changes codes between versions. Its messages are
//! their stable identity (`api/v3rpc/rpctypes/error.go`), so this module compares them.

use crate::error::ErrorKind;

const INVALID_ARGUMENT: u64 = 3;
const NOT_FOUND: u64 = 5;
const PERMISSION_DENIED: u64 = 7;
const RESOURCE_EXHAUSTED: u64 = 8;
const FAILED_PRECONDITION: u64 = 9;
const UNAUTHENTICATED: u64 = 16;

/// The reason why etcd, or its gateway, has answered a request with an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Refusal {
    /// The member is a learner or lags behind, and has not executed the request.
    MemberNotServing,
    /// The member has no leader, has timed out or is damaged. The request may take effect.
    MemberFailed,
    /// The token is missing or has expired. The request was not executed.
    LoginNeeded,
    AuthDisabled,
    BadCredentials,
    Forbidden,
    /// The gateway rejects a client certificate with a common name while authentication is enabled.
    CommonNameRejected,
    NoSuchLease,
    NoSpace,
    InvalidRequest,
}

impl Refusal {
    pub(super) fn new(code: u64, message: &str) -> Self {
        const REFUSALS_BY_MESSAGE: [(&str, Refusal); 7] = [
            ("not supported for learner", Refusal::MemberNotServing),
            ("too many requests", Refusal::MemberNotServing),
            ("invalid auth token", Refusal::LoginNeeded),
            ("revision of auth store is old", Refusal::LoginNeeded),
            ("user name is empty", Refusal::LoginNeeded),
            ("authentication is not enabled", Refusal::AuthDisabled),
            ("permission denied", Refusal::Forbidden),
        ];
        if let Some((_, refusal)) = REFUSALS_BY_MESSAGE
            .iter()
            .find(|(text, _)| message.contains(text))
        {
            return *refusal;
        }
        let mentions_login = message.contains("auth") || message.contains("user");
        match code {
            UNAUTHENTICATED => Refusal::LoginNeeded,
            PERMISSION_DENIED => Refusal::Forbidden,
            RESOURCE_EXHAUSTED => Refusal::NoSpace,
            NOT_FOUND if message.contains("lease") => Refusal::NoSuchLease,
            INVALID_ARGUMENT | FAILED_PRECONDITION if mentions_login => Refusal::BadCredentials,
            INVALID_ARGUMENT => Refusal::InvalidRequest,
            _ => Refusal::MemberFailed,
        }
    }

    /// Recognizes a refusal by the gateway itself, which comes as plain text instead of JSON.
    pub(super) fn from_plain_text(body: &str) -> Option<Self> {
        body.starts_with("CommonName of client")
            .then_some(Refusal::CommonNameRejected)
    }

    /// Returns the error kind for this refusal, and etcd's message with a remedy if one is known.
    pub(super) fn error_kind_and_advice(self, message: String) -> (ErrorKind, String) {
        match self {
            Refusal::NoSpace => {
                let remedy =
                    "compact and defragment etcd, then disarm its alarm (etcdctl alarm disarm)";
                (ErrorKind::Full, format!("{message}: {remedy}"))
            }
            Refusal::CommonNameRejected => {
                let remedy = "with authentication enabled, use a client certificate without a \
                              common name (CN), and set `user` and `password_file`";
                (ErrorKind::Denied, format!("{message}: {remedy}"))
            }
            Refusal::LoginNeeded
            | Refusal::AuthDisabled
            | Refusal::BadCredentials
            | Refusal::Forbidden => (ErrorKind::Denied, message),
            Refusal::MemberNotServing
            | Refusal::MemberFailed
            | Refusal::NoSuchLease
            | Refusal::InvalidRequest => (ErrorKind::Silent, message),
        }
    }
}
