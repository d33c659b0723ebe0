//! `Debug` of all errors: one readable line, because `main` prints it, and all
//! fields with `{:#?}`.

use crate::model::Text;
use std::fmt::{self, Debug, Display};

pub(crate) fn write(
    f: &mut fmt::Formatter<'_>,
    message: &dyn Display,
    kind: &dyn Debug,
    name: &str,
    fields: &[(&str, &dyn Debug)],
) -> fmt::Result {
    if !f.alternate() {
        // `Text` escapes line breaks.
        return write!(f, "{} [{kind:?}]", Text::from(message.to_string()));
    }
    let mut all = f.debug_struct(name);
    for (name, value) in fields {
        all.field(name, value);
    }
    all.finish()
}

/// As [`write()`], for an error whose name is its kind.
pub(crate) fn named(
    f: &mut fmt::Formatter<'_>,
    message: &dyn Display,
    name: &str,
    fields: &[(&str, &dyn Debug)],
) -> fmt::Result {
    write(f, message, &format_args!("{name}"), name, fields)
}
