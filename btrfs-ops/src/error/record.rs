//! The serialized form of an error, which is part of a [`Listing`](crate::Listing).

use std::io;
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{Cause, Error, ErrorKind, Inner, MountedAt};

#[derive(Serialize, Deserialize)]
struct Record {
    kind: ErrorKind,
    operation: String,
    target: String,
    /// The cause, without the text of `errno`.
    message: Option<String>,
    errno: Option<i32>,
    mounts: Vec<MountedAt>,
    note: Option<String>,
    may_have_taken_effect: bool,
}

impl Serialize for Error {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let errno = self.raw_os_error();
        let message = match &self.0.cause {
            Cause::Os(_) if errno.is_some() => None,
            Cause::Explained { meaning, .. } if errno.is_some() => Some(meaning.to_string()),
            Cause::Mounted(_) => None,
            other => Some(other.to_string()),
        };
        let record = Record {
            kind: self.kind(),
            operation: self.operation().to_owned(),
            target: self.target().to_owned(),
            message,
            errno,
            mounts: self.mounts().to_vec(),
            note: self.0.note.clone(),
            may_have_taken_effect: self.may_have_taken_effect(),
        };
        record.serialize(to)
    }
}

impl<'de> Deserialize<'de> for Error {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let record = Record::deserialize(from)?;
        let os = |errno| Arc::new(io::Error::from_raw_os_error(errno));
        let cause = match (record.message, record.errno.map(os)) {
            (Some(meaning), Some(error)) => Cause::Explained {
                meaning: meaning.into(),
                error,
            },
            (None, Some(error)) => Cause::Os(error),
            (Some(text), None) => Cause::Message(text),
            (None, None) => Cause::Mounted(record.mounts),
        };
        Ok(Self(Box::new(Inner {
            kind: record.kind,
            op: record.operation.into(),
            target: record.target,
            cause,
            note: record.note,
            may_have_taken_effect: record.may_have_taken_effect,
        })))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use nix::errno::Errno;

    #[test]
    fn errors_survive_serialization() {
        let at = MountedAt {
            mount_point: "/mnt/a".into(),
            pid: 7,
            own_namespace: true,
        };
        for error in [
            Error::os("open", "/srv/x", Errno::ENOENT),
            Error::os("write", "/srv/x", Errno::EDQUOT).explained(),
            Error::message(ErrorKind::TimedOut, "delete", "/srv/x", "late").after_change(),
            Error::mounted("delete", "/srv/x".to_owned(), vec![at]).noted("kept"),
        ] {
            let back: Error =
                serde_json::from_str(&serde_json::to_string(&error).unwrap()).unwrap();
            assert_eq!(format!("{back:#?}"), format!("{error:#?}"));
        }
    }
}
