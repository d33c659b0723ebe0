//! Has liblxc call the helper, also when it starts a container again after a reboot from inside.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::Path;

use crate::node::confirmation::DETACHED;

/// The value of an `lxc.hook` key, which calls the helper if `precondition` exists at that time. The container may
/// outlive the helper's package.
pub(super) fn command<'a>(
    helper: &'a Path,
    precondition: &'a Path,
    arguments: impl IntoIterator<Item = &'a OsStr>,
) -> Result<OsString, shlex::QuoteError> {
    let script = format!(
        r#"[ -x "$0" ] && [ -e "$1" ] || exit 0; shift; export {DETACHED}=1; exec "$0" "$@""#
    );
    let mut words = Vec::from(["/bin/sh", "-c", &script].map(str::as_bytes));
    words.extend([helper, precondition].map(|path| path.as_os_str().as_bytes()));
    for argument in arguments {
        words.push(argument.as_bytes());
    }
    shlex::bytes::try_join(words).map(OsString::from_vec)
}
