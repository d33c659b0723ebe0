//! A failed request: what was tried, on what, and what the kernel said.

use crate::dialect::Dialect;
use crate::error_debug;
use crate::model::{InvalidAddress, InvalidName, OptionError, Rejected, Text, UnknownWord};
use crate::schema::codes;
use crate::wire::WireError;
use std::{fmt, io};

/// A result with this crate's [`Error`].
pub type Result<T> = std::result::Result<T, Error>;

/// The target of calls that read the whole state.
pub(crate) const ALL_RESOURCES: &str = "all resources";

/// The target of calls about the kernel module itself.
pub(crate) const MODULE: &str = "DRBD";

/// A failed request: what was tried, on what, and all details of the answer.
///
/// Programs branch on [`Error::kind`], and ask [`Error::may_have_taken_effect`]
/// before they retry a change. `Display` and `{:?}` give one line for people;
/// `{:#?}` shows all fields. It converts into [`io::Error`].
pub struct Error(Box<Inner>);

struct Inner {
    op: String,
    target: String,
    cause: Cause,
    /// Additional notes, such as volumes that were promoted and demoted again.
    notes: Vec<String>,
    /// Some of the change was made, or may have been.
    effect: bool,
}

/// The cause. Its message already contains the text of the system, so no
/// variant has a `source()`.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Cause {
    /// errno of a system call.
    #[error("{call}: {errno}")]
    System {
        call: &'static str,
        errno: io::Error,
    },
    /// `NLMSG_ERROR`, with the extended-acknowledgement text.
    #[error("the kernel refused: {errno}{}", netlink(errno, extack.as_ref()))]
    Netlink {
        errno: io::Error,
        extack: Option<Text>,
    },
    /// DRBD refused the request.
    #[error("refused with code {ret_code}{}", refused(*dialect, *ret_code, info))]
    Refused {
        dialect: Dialect,
        ret_code: i32,
        info: Vec<Text>,
    },
    /// Refused by this crate, before anything was sent.
    #[error("{text}")]
    Local { kind: ErrorKind, text: String },
    /// A reply that breaks the protocol.
    #[error("unexpected answer: {0}")]
    Malformed(WireError),
}

/// Explains an errno of netlink where its own text does not.
fn netlink(errno: &io::Error, extack: Option<&Text>) -> String {
    let mut said = extack.map_or(String::new(), |text| format!(" ({text})"));
    if kind_of(errno) == ErrorKind::Permission {
        said += "; this needs CAP_NET_ADMIN and CAP_SYS_ADMIN (root)";
    }
    said
}

/// The name of DRBD's code, what it means, and every text that came with it.
fn refused(dialect: Dialect, ret_code: i32, info: &[Text]) -> String {
    let mut said = String::new();
    if let Some(name) = codes::name(dialect, ret_code) {
        said += &format!(" ({name})");
    }
    if let Some(meaning) = codes::meaning(dialect, ret_code) {
        said += &format!(": {meaning}");
    }
    for (nr, text) in info.iter().enumerate() {
        said += if nr == 0 { "; drbd says: " } else { "; " };
        said += text.to_string().trim_end_matches("\\n");
    }
    said
}

/// What netlink's `ENOENT` means.
pub(crate) const STALE_FAMILY: &str = "the DRBD module was unloaded (or loaded again) since the family was looked up; load it and open again";

fn kind_of(errno: &io::Error) -> ErrorKind {
    match errno.raw_os_error() {
        Some(libc::EPERM | libc::EACCES) => ErrorKind::Permission,
        Some(libc::EOPNOTSUPP) => ErrorKind::Unsupported,
        _ => ErrorKind::Os,
    }
}

/// What callers may want to distinguish.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ErrorKind {
    /// The DRBD module is not loaded (or was unloaded since).
    ModuleNotLoaded,
    /// CAP_NET_ADMIN or CAP_SYS_ADMIN is missing.
    Permission,
    /// No such resource, minor, connection or volume.
    NotFound,
    /// The name, minor, volume or address is taken.
    AlreadyExists,
    /// In use: held open, mounted, still configured.
    Busy,
    /// The activity log must be applied before the disk can be attached (165).
    MetadataUnclean,
    /// No current data, so this node cannot become Primary (-2).
    NoCurrentData,
    /// The peer is Primary (-1).
    PeerIsPrimary,
    /// A state change is under way; trying again may help (-18).
    Transient,
    /// DRBD refused for another reason; see [`Error::ret_code`].
    Refused,
    /// The request is invalid, or a value is out of its range.
    InvalidInput,
    /// The running kernel does not have this.
    Unsupported,
    /// The deadline passed, and the request was not sent or changes nothing.
    Timeout,
    /// The deadline passed, and it is not known whether the change was made.
    Unknown,
    /// An answer that breaks the protocol. If the request was a change, it is
    /// not known whether it was made.
    Malformed,
    /// The operating system refused; see [`Error::raw_os_error`].
    Os,
}

impl Error {
    pub(crate) fn new(op: impl Into<String>, target: impl Into<String>, cause: Cause) -> Self {
        Self(Box::new(Inner {
            op: op.into(),
            target: target.into(),
            cause,
            notes: Vec::new(),
            effect: false,
        }))
    }

    /// For `map_err`: makes an error from a failed system call.
    pub(crate) fn system<'a>(
        op: &'a str,
        target: &'a str,
        call: &'static str,
    ) -> impl FnOnce(io::Error) -> Self + 'a {
        move |errno| Self::new(op, target, Cause::System { call, errno })
    }

    pub(crate) fn local(
        op: impl Into<String>,
        target: impl Into<String>,
        kind: ErrorKind,
        text: impl Into<String>,
    ) -> Self {
        Self::new(
            op,
            target,
            Cause::Local {
                kind,
                text: text.into(),
            },
        )
    }

    /// Names the public call, for an error from one of its steps.
    pub(crate) fn named(mut self, op: &str, target: String) -> Self {
        (self.0.op, self.0.target) = (op.to_owned(), target);
        self
    }

    /// Records that the call may have changed something, if `effect` is true.
    pub(crate) fn with_effect(mut self, effect: bool) -> Self {
        self.0.effect |= effect;
        self
    }

    /// Whether netlink rejected the request before DRBD saw it. Other errnos can
    /// also come from sending the answer.
    pub(crate) fn is_netlink_refusal(&self) -> bool {
        match &self.0.cause {
            Cause::Netlink { errno, .. } => matches!(
                errno.raw_os_error(),
                Some(libc::EPERM | libc::EACCES | libc::EOPNOTSUPP | libc::EINVAL)
            ),
            _ => self.kind() == ErrorKind::ModuleNotLoaded,
        }
    }

    pub(crate) fn note(mut self, note: String) -> Self {
        self.0.notes.push(note);
        self
    }

    /// An error of your own, for tests of the code that handles these.
    #[must_use]
    pub fn custom(kind: ErrorKind, operation: &'static str, target: &str, message: &str) -> Self {
        Self::local(operation, target, kind, message)
    }

    /// What kind of failure it is.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        match &self.0.cause {
            Cause::System { errno, .. } | Cause::Netlink { errno, .. } => kind_of(errno),
            Cause::Refused { ret_code, .. } => match *ret_code {
                codes::ERR_NET_CONFIGURED if self.0.op == "del-resource" => ErrorKind::Busy,
                codes::ERR_RES_NOT_KNOWN | codes::ERR_MINOR_INVALID => ErrorKind::NotFound,
                codes::ERR_LOCAL_ADDR
                | codes::ERR_PEER_ADDR
                | codes::ERR_LOCAL_AND_PEER_ADDR
                | codes::ERR_DISK_CONFIGURED
                | codes::ERR_NET_CONFIGURED
                | codes::ERR_MINOR_OR_VOLUME_EXISTS
                | codes::ERR_ALREADY_EXISTS
                // The addresses are in use, though not as this pair.
                | codes::ERR_PATH_COLLISION => ErrorKind::AlreadyExists,
                codes::SS_DEVICE_IN_USE
                | codes::ERR_RES_IN_USE
                | codes::ERR_MINOR_CONFIGURED
                | 114
                | 115 => ErrorKind::Busy,
                codes::ERR_MD_UNCLEAN => ErrorKind::MetadataUnclean,
                codes::SS_NO_UP_TO_DATE_DISK => ErrorKind::NoCurrentData,
                codes::SS_TWO_PRIMARIES => ErrorKind::PeerIsPrimary,
                codes::SS_IN_TRANSIENT_STATE => ErrorKind::Transient,
                codes::ERR_PERM => ErrorKind::Permission,
                codes::ERR_INVALID_REQUEST | 126 => ErrorKind::InvalidInput,
                _ => ErrorKind::Refused,
            },
            Cause::Local { kind, .. } => *kind,
            Cause::Malformed(_) => ErrorKind::Malformed,
        }
    }

    /// Whether some or all of a change may have happened, or still may. If so,
    /// read the state before you decide what to do.
    ///
    /// True when a change was sent and no valid answer came, and when a change
    /// of several steps stopped half way. The kernel does not report how far a
    /// refused [`Operation::Down`](crate::Operation::Down) got, so that counts
    /// too. False for other refusals, bad input, queries and waits.
    #[must_use]
    pub fn may_have_taken_effect(&self) -> bool {
        self.0.effect || self.kind() == ErrorKind::Unknown
    }

    /// The call that failed, e.g. `new-minor`.
    #[must_use]
    pub fn operation(&self) -> &str {
        &self.0.op
    }

    /// The object it was tried on, e.g. `r0/0 minor 0` or `all resources`.
    #[must_use]
    pub fn target(&self) -> &str {
        &self.0.target
    }

    /// The errno, if the operating system or netlink refused.
    #[must_use]
    pub fn raw_os_error(&self) -> Option<i32> {
        match &self.0.cause {
            Cause::System { errno, .. } | Cause::Netlink { errno, .. } => errno.raw_os_error(),
            _ => None,
        }
    }

    /// The kernel's extended-acknowledgement text.
    #[must_use]
    pub fn extended_text(&self) -> Option<&Text> {
        match &self.0.cause {
            Cause::Netlink { extack, .. } => extack.as_ref(),
            _ => None,
        }
    }

    /// DRBD's return code, if DRBD refused.
    #[must_use]
    pub fn ret_code(&self) -> Option<i32> {
        match &self.0.cause {
            Cause::Refused { ret_code, .. } => Some(*ret_code),
            _ => None,
        }
    }

    /// The C name of [`Error::ret_code`], if this version knows it.
    #[must_use]
    pub fn ret_code_name(&self) -> Option<&'static str> {
        match &self.0.cause {
            Cause::Refused {
                dialect, ret_code, ..
            } => codes::name(*dialect, *ret_code),
            _ => None,
        }
    }

    /// Every text that DRBD sent with the answer.
    #[must_use]
    pub fn info(&self) -> &[Text] {
        match &self.0.cause {
            Cause::Refused { info, .. } => info,
            _ => &[],
        }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Inner {
            op,
            target,
            cause,
            notes,
            ..
        } = &*self.0;
        write!(f, "{op} {target}: {cause}")?;
        notes.iter().try_for_each(|note| write!(f, "; {note}"))
    }
}

impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = self.kind();
        let fields: [(_, &dyn fmt::Debug); 6] = [
            ("kind", &kind),
            ("op", &self.0.op),
            ("target", &self.0.target),
            ("cause", &self.0.cause),
            ("notes", &self.0.notes),
            ("may_have_taken_effect", &self.may_have_taken_effect()),
        ];
        error_debug::write(f, self, &kind, "Error", &fields)
    }
}

impl std::error::Error for Error {}

/// Keeps the original, for [`io::Error::get_ref`] and `io::Error::downcast`.
/// Both [`ErrorKind::Timeout`] and [`ErrorKind::Unknown`] become `TimedOut`.
impl From<Error> for io::Error {
    fn from(error: Error) -> Self {
        let kind = match error.kind() {
            ErrorKind::Timeout | ErrorKind::Unknown => io::ErrorKind::TimedOut,
            ErrorKind::Permission => io::ErrorKind::PermissionDenied,
            ErrorKind::NotFound => io::ErrorKind::NotFound,
            ErrorKind::AlreadyExists => io::ErrorKind::AlreadyExists,
            ErrorKind::InvalidInput => io::ErrorKind::InvalidInput,
            ErrorKind::Malformed => io::ErrorKind::InvalidData,
            ErrorKind::Unsupported | ErrorKind::ModuleNotLoaded => io::ErrorKind::Unsupported,
            ErrorKind::Busy => io::ErrorKind::ResourceBusy,
            _ => match &error.0.cause {
                Cause::System { errno, .. } | Cause::Netlink { errno, .. } => errno.kind(),
                _ => io::ErrorKind::Other,
            },
        };
        Self::new(kind, error)
    }
}

/// Lets `?` convert the errors of parsing into [`io::Error`].
///
/// [`Error`] must have no such conversion. While it converts only from itself, the compiler infers
/// it as the error type of a closure that uses `?`, and released programs rely on that.
macro_rules! invalid_input {
    ($($error:ty),*) => {$(
        impl From<$error> for io::Error {
            fn from(error: $error) -> Self {
                Self::new(io::ErrorKind::InvalidInput, error)
            }
        }
    )*};
}

invalid_input!(InvalidAddress, InvalidName, OptionError, UnknownWord);

impl From<Rejected> for io::Error {
    fn from(error: Rejected) -> Self {
        Error::new("check", "options", error.into()).into()
    }
}

impl From<Rejected> for Cause {
    fn from(error: Rejected) -> Self {
        let kind = match &error {
            Rejected::Unsupported { .. } => ErrorKind::Unsupported,
            Rejected::OutOfRange { .. } => ErrorKind::InvalidInput,
        };
        Self::Local {
            kind,
            text: error.to_string(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_message_names_the_drbd_object_and_the_kernels_return_code() {
        let refused = |dialect, ret_code| {
            Error::new(
                "new-minor",
                "r0/0 minor 0",
                Cause::Refused {
                    dialect,
                    ret_code,
                    info: vec!["one".into(), "two\n".into()],
                },
            )
        };
        let error = refused(Dialect::V84, 161);
        assert_eq!(
            error.to_string(),
            "new-minor r0/0 minor 0: refused with code 161 (ERR_MINOR_OR_VOLUME_EXISTS): \
             the minor or volume exists already; drbd says: one; two"
        );
        assert_eq!(error.kind(), ErrorKind::AlreadyExists);
        // Since 9.3.3: the addresses are in use, though not as this pair.
        let collision = refused(Dialect::V9, 176);
        assert_eq!(collision.ret_code_name(), Some("ERR_PATH_COLLISION"));
        assert_eq!(collision.kind(), ErrorKind::AlreadyExists);
        assert!(collision.to_string().contains("cannot be told apart"));
        assert_eq!(
            refused(Dialect::V84, -21).ret_code_name(),
            Some("SS_OUTDATE_WO_CONN")
        );
        assert_eq!(
            refused(Dialect::V9, -21).ret_code_name(),
            Some("SS_INTERRUPTED")
        );
        assert_eq!(refused(Dialect::V84, -25).ret_code_name(), None);
        assert_eq!(size_of::<Error>(), size_of::<usize>());
    }
}
