//! The error type of the crate.

use std::path::{Path, PathBuf};
use std::{fmt, io};

use crate::log::LogLine;

/// How many characters of the message `Debug` prints.
const DEBUG_LENGTH: usize = 600;

/// A failed call: what was tried, on which container, and liblxc's log.
///
/// `{:?}` prints the message and the kind on one line, so that an error returned from `main` is
/// readable. `{:#?}` prints all fields, including the log.
///
/// It converts to [`io::Error`] with a matching kind, and stays reachable there through
/// `io::Error::downcast`.
#[derive(thiserror::Error)]
#[error(transparent)]
pub struct Error(Box<Inner>);

/// The result of a call of this crate.
pub type Result<T, E = Error> = std::result::Result<T, E>;

#[derive(Debug, thiserror::Error)]
#[error("{call} {target}{}: {detail}{}{}", within(.container, .path), because(.os), told(.log))]
struct Inner {
    kind: ErrorKind,
    call: &'static str,
    target: String,
    container: Option<String>,
    path: Option<PathBuf>,
    detail: String,
    may_have_taken_effect: bool,
    /// The error of our own system call; the message includes it.
    os: Option<io::Error>,
    /// The error of the caller's code; the message does not include it.
    source: Option<Box<dyn std::error::Error + Send + Sync>>,
    log: Vec<LogLine>,
}

fn within(container: &Option<String>, path: &Option<PathBuf>) -> String {
    match (container, path) {
        (Some(_), Some(path)) => format!(" in {}", path.display()),
        _ => String::new(),
    }
}

fn because(os: &Option<io::Error>) -> String {
    os.as_ref().map_or_else(String::new, |os| format!(": {os}"))
}

/// The first causes in liblxc's log.
fn told(log: &[LogLine]) -> String {
    let causes = log.iter().filter(|line| line.is_cause()).take(4);
    let causes: Vec<&str> = causes.map(|line| line.message.as_str()).collect();
    match causes[..] {
        [] => String::new(),
        _ => format!("; liblxc: {}", causes.join(" < ")),
    }
}

/// What callers may want to distinguish.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ErrorKind {
    /// The container has no configuration file.
    NotDefined,
    /// The container, or something with its name, already exists.
    AlreadyDefined,
    /// The container runs, and the call needs a stopped one.
    AlreadyRunning,
    /// The container is stopped, and the call needs a running one.
    NotRunning,
    /// A creation was interrupted: the file `partial` still exists.
    PartialCreate,
    /// liblxc rejects the configuration, or a key or value.
    ConfigRejected,
    /// The configuration file changed since it was read.
    ConfigChanged,
    /// The root file system in the configuration does not exist.
    RootfsMissing,
    /// The directory is not on a Btrfs file system.
    NotBtrfs,
    /// The root file system is a Btrfs subvolume without the prefix `btrfs:`,
    /// or its driver does not support what the configuration requires.
    WrongDriver,
    /// The owner of the root file system has no id in the container
    /// (`lxc.idmap`).
    NotMapped,
    /// The bridge that the configuration names does not exist.
    BridgeMissing,
    /// Snapshots depend on the container.
    HasSnapshots,
    /// The snapshot does not exist.
    SnapshotMissing,
    /// Subvolumes inside the root file system would be lost.
    NestedSubvolumes,
    /// The container's cgroup has no such file.
    NoCgroupItem,
    /// The process lacks a privilege.
    NoPermission,
    /// The running liblxc does not support this, is too old, or is not
    /// installed.
    Unsupported,
    /// The deadline passed and the outcome is unknown (see [`Outcome`](crate::Outcome)).
    Timeout,
    /// Not a valid container name.
    InvalidName,
    /// Not a directory that can contain containers.
    InvalidPath,
    /// An argument that no container could accept.
    InvalidInput,
    /// The command to attach could not be executed; `raw_os_error` says why.
    ExecFailed,
    /// The caller's code for filling a new root file system failed.
    Populate,
    /// The helper process could not be run or did not answer.
    Helper,
    /// liblxc refused; the log has its reasons.
    Refused,
    /// A system call of ours failed.
    Io,
}

impl Error {
    /// An error about liblxc itself, until [`Self::on`], [`Self::at`] or [`Self::about`] is applied.
    pub(crate) fn new(kind: ErrorKind, call: &'static str, detail: impl Into<String>) -> Self {
        let detail = detail.into();
        Self(Box::new(Inner {
            kind,
            call,
            target: "liblxc".to_owned(),
            container: None,
            path: None,
            detail,
            may_have_taken_effect: false,
            os: None,
            source: None,
            log: Vec::new(),
        }))
    }

    /// A failed system call; permission errors get their own kind.
    pub(crate) fn io(call: &'static str, detail: impl Into<String>, error: io::Error) -> Self {
        let kind = match error.kind() {
            io::ErrorKind::PermissionDenied => ErrorKind::NoPermission,
            _ => ErrorKind::Io,
        };
        Self::new(kind, call, detail).os(error)
    }

    pub(crate) fn on(mut self, container: &str, lxcpath: &Path) -> Self {
        self.0.target = container.to_owned();
        self.0.container = Some(container.to_owned());
        self.0.path = Some(lxcpath.to_owned());
        self
    }

    pub(crate) fn at(mut self, path: &Path) -> Self {
        self.0.path = Some(path.to_owned());
        if path.as_os_str().is_empty() {
            return self.about("");
        }
        self.0.target = path.display().to_string();
        self
    }

    /// For an argument that was rejected; it is quoted and shortened.
    pub(crate) fn about(mut self, text: &str) -> Self {
        self.0.target = format!("{:?}", text.chars().take(64).collect::<String>());
        self
    }

    pub(crate) fn with_effect(mut self, possible: bool) -> Self {
        self.0.may_have_taken_effect = possible;
        self
    }

    /// For a failure after the first step of a change.
    pub(crate) fn after_change(self) -> Self {
        self.with_effect(true)
    }

    pub(crate) fn os(mut self, error: io::Error) -> Self {
        self.0.os = Some(error);
        self
    }

    pub(crate) fn because(mut self, cause: Box<dyn std::error::Error + Send + Sync>) -> Self {
        self.0.source = Some(cause);
        self
    }

    pub(crate) fn with_log(mut self, log: Vec<LogLine>) -> Self {
        self.0.log = log;
        self
    }

    pub(crate) fn with_kind(mut self, kind: ErrorKind) -> Self {
        self.0.kind = kind;
        self
    }

    pub(crate) fn add_detail(&mut self, detail: &str) {
        self.0.detail.push_str("; ");
        self.0.detail.push_str(detail);
    }

    /// An error of your own, for tests of the code that handles these.
    #[must_use]
    pub fn custom(kind: ErrorKind, operation: &'static str, target: &str, message: &str) -> Self {
        let mut error = Self::new(kind, operation, message);
        target.clone_into(&mut error.0.target);
        error
    }

    /// The kind of failure, for callers to branch on.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        self.0.kind
    }

    /// Whether the call was a change that may have happened, in whole or in part, or still may.
    ///
    /// It is true after a deadline, if the helper process died, and if liblxc or this crate failed in
    /// the middle of a change. Check the container's state before you retry then. It is false for
    /// refusals, invalid arguments, queries and waits.
    #[must_use]
    pub fn may_have_taken_effect(&self) -> bool {
        self.0.may_have_taken_effect
    }

    /// The call that failed, e.g. `start`.
    #[must_use]
    pub fn operation(&self) -> &str {
        self.0.call
    }

    /// The object of the call: the container's name, otherwise a path, a rejected argument in
    /// quotes, or `liblxc`.
    #[must_use]
    pub fn target(&self) -> &str {
        &self.0.target
    }

    /// The same as [`Error::operation`], as a static string.
    #[must_use]
    pub fn call(&self) -> &'static str {
        self.0.call
    }

    /// The container it was about.
    #[must_use]
    pub fn container(&self) -> Option<&str> {
        self.0.container.as_deref()
    }

    /// The lxcpath, or the path if no container is involved.
    #[must_use]
    pub fn path(&self) -> Option<&Path> {
        self.0.path.as_deref()
    }

    /// liblxc's log of this call, from level INFO on.
    #[must_use]
    pub fn log(&self) -> &[LogLine] {
        &self.0.log
    }

    /// The log lines that may contain the reason, in the order they were
    /// written: the first is the cause, later ones are consequences.
    pub fn causes(&self) -> impl Iterator<Item = &LogLine> {
        self.0.log.iter().filter(|line| line.is_cause())
    }

    /// The errno behind a failed system call of ours. liblxc reports none.
    #[must_use]
    pub fn raw_os_error(&self) -> Option<i32> {
        let os = self.0.os.as_ref()?;
        let inner = || os.get_ref();
        os.raw_os_error()
            .or_else(|| {
                inner()?
                    .downcast_ref::<confined_fs::Error>()?
                    .raw_os_error()
            })
            .or_else(|| inner()?.downcast_ref::<btrfs_ops::Error>()?.raw_os_error())
    }
}

impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if f.alternate() {
            let inner = &self.0;
            return f
                .debug_struct("Error")
                .field("kind", &inner.kind)
                .field("operation", &inner.call)
                .field("target", &inner.target)
                .field("container", &inner.container)
                .field("path", &inner.path)
                .field("detail", &inner.detail)
                .field("may_have_taken_effect", &inner.may_have_taken_effect)
                .field("os", &inner.os)
                .field("source", &inner.source)
                .field("log", &inner.log)
                .finish();
        }
        // The output of templates and hooks has any length and any number of lines.
        let mut line = self.to_string().replace(char::is_control, " ");
        if let Some((end, _)) = line.char_indices().nth(DEBUG_LENGTH) {
            line.replace_range(end.., "…");
        }
        write!(f, "{line} [{:?}]", self.kind())
    }
}

impl From<Error> for io::Error {
    fn from(error: Error) -> Self {
        use ErrorKind as Kind;
        let os = error.0.os.as_ref().map(Self::kind);
        let kind = match error.kind() {
            Kind::Timeout => io::ErrorKind::TimedOut,
            Kind::NoPermission => io::ErrorKind::PermissionDenied,
            Kind::NotDefined
            | Kind::RootfsMissing
            | Kind::BridgeMissing
            | Kind::SnapshotMissing
            | Kind::NoCgroupItem => io::ErrorKind::NotFound,
            Kind::AlreadyDefined => io::ErrorKind::AlreadyExists,
            Kind::InvalidName | Kind::InvalidInput | Kind::ConfigRejected => {
                io::ErrorKind::InvalidInput
            }
            Kind::InvalidPath => os.unwrap_or(io::ErrorKind::InvalidInput),
            Kind::Unsupported | Kind::NotBtrfs | Kind::WrongDriver => io::ErrorKind::Unsupported,
            Kind::AlreadyRunning | Kind::HasSnapshots => io::ErrorKind::ResourceBusy,
            Kind::NotRunning
            | Kind::PartialCreate
            | Kind::ConfigChanged
            | Kind::NotMapped
            | Kind::NestedSubvolumes
            | Kind::ExecFailed
            | Kind::Populate
            | Kind::Helper
            | Kind::Refused
            | Kind::Io => os.unwrap_or(io::ErrorKind::Other),
        };
        Self::new(kind, error)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::panic, reason = "tests")]
mod tests {
    use super::*;

    #[test]
    fn an_error_is_pointer_sized_and_lists_liblxcs_causes_in_order() {
        assert_eq!(size_of::<Error>(), size_of::<usize>());
        let log = LogLine::parse_all(
            "lxc-rs 1 ERROR a - a.c:f:1 - first\nlxc-rs 1 ERROR a - a.c:g:2 - second\n",
        );
        let error = Error::new(ErrorKind::Refused, "start", "liblxc refused")
            .on("m1", Path::new("/srv/lxc"))
            .with_log(log);
        assert_eq!(
            error.to_string(),
            "start m1 in /srv/lxc: liblxc refused; liblxc: first < second"
        );
    }

    #[test]
    fn debug_output_of_a_long_error_is_one_short_line() {
        let output = "ä line\n".repeat(1000);
        let error = Error::new(ErrorKind::Populate, "create", output).on("m1", Path::new("/a"));
        let line = format!("{error:?}");
        assert!(line.starts_with("create m1 in /a: ä line ä") && line.ends_with("… [Populate]"));
        assert!(line.len() < 1000 && !line.contains('\n'), "{line}");
        assert!(format!("{error:#?}").len() > 7000);
    }

    #[test]
    fn a_cause_appears_in_the_message_or_as_source_but_not_both() {
        use std::error::Error as _;
        let os = Error::io("create", "no file", io::Error::from_raw_os_error(libc::EIO))
            .at(Path::new("/a"));
        assert_eq!(
            os.to_string(),
            "create /a: no file: Input/output error (os error 5)"
        );
        assert_eq!(os.raw_os_error(), Some(libc::EIO));
        assert!(os.source().is_none());
        let own = Error::new(ErrorKind::Populate, "create", "not filled")
            .at(Path::new("/a"))
            .because("no image".into());
        assert_eq!(own.to_string(), "create /a: not filled");
        assert_eq!(own.source().unwrap().to_string(), "no image");
    }
}
