//! Diagnostics: errors and warnings with the place they are about.

use std::fmt;
use std::io;

use crate::source::{Location, Sources, Span};

/// Result with this crate's [`Error`].
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// How much a diagnostic matters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Severity {
    /// It works, but it has another meaning than it seems, or does not work elsewhere.
    Warning,
    /// It cannot work.
    Error,
}

/// One finding about a configuration: what, where, and what to do.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Diagnostic {
    /// How serious it is.
    pub severity: Severity,
    /// A stable word for this kind of finding; the crate's README lists them.
    pub code: &'static str,
    /// What was found, and what was expected.
    pub message: String,
    /// What to do about it, where that is known.
    pub remedy: Option<String>,
    /// Where it is; `None` if it is about the whole configuration.
    pub location: Option<Location>,
}

impl fmt::Display for Diagnostic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(at) = &self.location {
            write!(f, "{at}: ")?;
        }
        let severity = match self.severity {
            Severity::Warning => "warning",
            Severity::Error => "error",
        };
        write!(f, "{severity}: {} [{}]", self.message, self.code)?;
        if let Some(at) = &self.location {
            let number = at.line.to_string();
            let gap = " ".repeat(number.len());
            // Tabs are kept, so that the caret is below the word whatever their width is.
            let indent: String = at
                .text
                .chars()
                .take(at.column - 1)
                .map(|c| if c == '\t' { '\t' } else { ' ' })
                .collect();
            write!(
                f,
                "\n {number} | {}\n {gap} | {indent}{}",
                at.text,
                "^".repeat(at.width.min(at.text.len() + 1))
            )?;
        }
        if let Some(remedy) = &self.remedy {
            write!(f, "\n   = {remedy}")?;
        }
        Ok(())
    }
}

/// A finding before its place was looked up. It is one word wide, because nearly every result in
/// this crate could contain one and does not.
#[derive(Clone, Debug)]
pub(crate) struct Problem(Box<Found>);

#[derive(Clone, Debug)]
struct Found {
    severity: Severity,
    code: &'static str,
    message: String,
    remedy: Option<String>,
    span: Option<Span>,
}

impl Problem {
    pub(crate) fn error(span: Span, code: &'static str, message: impl Into<String>) -> Problem {
        let message = message.into();
        Problem(Box::new(Found {
            severity: Severity::Error,
            code,
            message,
            remedy: None,
            span: Some(span),
        }))
    }

    pub(crate) fn warning(span: Span, code: &'static str, message: impl Into<String>) -> Problem {
        let mut problem = Problem::error(span, code, message);
        problem.0.severity = Severity::Warning;
        problem
    }

    pub(crate) fn remedy(mut self, remedy: impl Into<String>) -> Problem {
        self.0.remedy = Some(remedy.into());
        self
    }

    /// It has no place in a file.
    pub(crate) fn nowhere(mut self) -> Problem {
        self.0.span = None;
        self
    }

    /// It is in the way.
    pub(crate) fn severe(mut self) -> Problem {
        self.0.severity = Severity::Error;
        self
    }

    pub(crate) fn code(&self) -> &'static str {
        self.0.code
    }

    pub(crate) fn message(self) -> String {
        self.0.message
    }

    pub(crate) fn locate(self, sources: &Sources) -> Diagnostic {
        let found = *self.0;
        Diagnostic {
            severity: found.severity,
            code: found.code,
            message: bounded_read::excerpt(&found.message).into_owned(),
            remedy: found.remedy,
            location: found.span.map(|s| sources.location(s)),
        }
    }
}

/// Why a configuration cannot be used: one or more diagnostics, or a file that cannot be read.
/// It converts into [`io::Error`].
#[derive(thiserror::Error)]
#[error(transparent)]
pub struct Error(Box<Inner>);

#[derive(Debug, thiserror::Error)]
#[error("{}", lines(diagnostics))]
struct Inner {
    kind: ErrorKind,
    diagnostics: Vec<Diagnostic>,
    /// Its text is in a diagnostic, so it is not a `source`.
    io: Option<io::Error>,
    operation: &'static str,
    target: String,
    may_have_taken_effect: bool,
}

/// The call that failed, and its object.
type Call<'a> = (&'static str, &'a dyn fmt::Display);

fn lines(diagnostics: &[Diagnostic]) -> String {
    let lines: Vec<String> = diagnostics.iter().map(Diagnostic::to_string).collect();
    lines.join("\n")
}

/// What a caller may branch on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ErrorKind {
    /// The configuration file, or one that it includes by its full name, cannot be read; or a file
    /// cannot be written.
    Io,
    /// The text breaks the grammar.
    Syntax,
    /// A file includes itself, directly or through others.
    IncludeCycle,
    /// The text is well formed, but invalid: a missing statement, a value out of range, the same
    /// minor twice, …
    Invalid,
    /// The resource has no such node.
    UnknownNode,
    /// The request is ambiguous in this configuration, e.g. one peer where there are several.
    Ambiguous,
    /// This version of the library cannot do it.
    Unsupported,
    /// Bringing the resource up would take something away from it as it runs.
    Disruptive,
    /// DRBD has refused a step, or has not answered in time. [`Error::step_error`] is a `drbd_nl::Error`.
    Drbd,
    /// A disk's metadata is missing or cannot be used. [`Error::step_error`] is a `drbd_md::Error`.
    Metadata,
}

/// One line, so that an error returned from `main` is readable; `{:#?}` shows the fields.
impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if f.alternate() {
            return fmt::Debug::fmt(&self.0, f);
        }
        for (index, diagnostic) in self.diagnostics().iter().enumerate() {
            f.write_str(if index == 0 { "" } else { "; " })?;
            if let Some(at) = &diagnostic.location {
                write!(f, "{at}: ")?;
            }
            f.write_str(&diagnostic.message)?;
            if let Some(remedy) = &diagnostic.remedy {
                write!(f, " ({remedy})")?;
            }
        }
        write!(f, " [{:?}]", self.kind())
    }
}

impl Error {
    pub(crate) fn new(
        (operation, target): Call<'_>,
        kind: ErrorKind,
        diagnostics: Vec<Diagnostic>,
        io: Option<io::Error>,
    ) -> Error {
        Error(Box::new(Inner {
            kind,
            diagnostics,
            io,
            operation,
            target: target.to_string(),
            may_have_taken_effect: false,
        }))
    }

    /// Makes an error without a place in a file.
    pub(crate) fn plain(
        call: Call<'_>,
        kind: ErrorKind,
        code: &'static str,
        message: String,
        remedy: Option<String>,
    ) -> Error {
        let severity = Severity::Error;
        Error::new(
            call,
            kind,
            vec![Diagnostic {
                severity,
                code,
                message,
                remedy,
                location: None,
            }],
            None,
        )
    }

    /// Makes an error about a file that cannot be read or written.
    pub(crate) fn io(call: Call<'_>, message: String, e: io::Error) -> Error {
        let mut error = Error::plain(call, ErrorKind::Io, "io", message, None);
        error.0.io = Some(e);
        error
    }

    #[cfg(feature = "drbd-nl")]
    pub(crate) fn caused_by(mut self, cause: io::Error) -> Error {
        self.0.io = Some(cause);
        self
    }

    /// Returns the error of the step that has failed, if it has this type. The message already includes it.
    pub fn step_error<E: std::error::Error + 'static>(&self) -> Option<&E> {
        self.0.io.as_ref()?.get_ref()?.downcast_ref()
    }

    /// Records that the call had already changed something, if `has_changed`.
    pub(crate) fn after_change_if(mut self, has_changed: bool) -> Error {
        self.0.may_have_taken_effect |= has_changed;
        self
    }

    /// Returns the call that failed, such as `load`, `resolve` or `save`.
    pub fn operation(&self) -> &str {
        self.0.operation
    }

    /// Returns the object of the call: a file or a resource.
    pub fn target(&self) -> &str {
        &self.0.target
    }

    /// Returns whether something may have changed: `save` has failed to flush its directory, or a step has failed.
    pub fn may_have_taken_effect(&self) -> bool {
        self.0.may_have_taken_effect
    }

    /// Returns what kind of failure this is.
    pub fn kind(&self) -> ErrorKind {
        self.0.kind
    }

    /// Returns the errno, if a file could not be read.
    pub fn raw_os_error(&self) -> Option<i32> {
        self.0.io.as_ref().and_then(io::Error::raw_os_error)
    }

    /// Returns everything that is wrong, in the order of the text: at least one, at most 1000.
    pub fn diagnostics(&self) -> &[Diagnostic] {
        &self.0.diagnostics
    }
}

/// Keeps the original, for [`io::Error::get_ref`] and `io::Error::downcast`.
impl From<Error> for io::Error {
    fn from(error: Error) -> Self {
        let is_unknown = |diagnostic: &Diagnostic| diagnostic.code == "unknown-resource";
        let kind = match error.kind() {
            _ if error.diagnostics().iter().any(is_unknown) => io::ErrorKind::NotFound,
            ErrorKind::Io | ErrorKind::Drbd | ErrorKind::Metadata => error
                .0
                .io
                .as_ref()
                .map_or(io::ErrorKind::Other, io::Error::kind),
            ErrorKind::Syntax | ErrorKind::IncludeCycle | ErrorKind::Invalid => {
                io::ErrorKind::InvalidData
            }
            ErrorKind::UnknownNode => io::ErrorKind::NotFound,
            ErrorKind::Ambiguous | ErrorKind::Disruptive => io::ErrorKind::InvalidInput,
            ErrorKind::Unsupported => io::ErrorKind::Unsupported,
        };
        Self::new(kind, error)
    }
}
