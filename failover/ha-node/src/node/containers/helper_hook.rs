//! Has liblxc call the helper, also when it starts a container again after a reboot from inside.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::Path;

use crate::node::confirmation::DETACHED;

/// The container may outlive the helper's package.
const RUN_IF_INSTALLED: &str = r#"[ ! -x "$0" ] || exec "$0" "$@""#;

/// The value of an `lxc.hook` key.
pub(super) fn command<'a>(
    helper: &'a Path,
    arguments: impl IntoIterator<Item = &'a OsStr>,
) -> Result<OsString, shlex::QuoteError> {
    let detached = format!("{DETACHED}=1");
    let mut words =
        Vec::from(["env", &detached, "/bin/sh", "-c", RUN_IF_INSTALLED].map(str::as_bytes));
    words.push(helper.as_os_str().as_bytes());
    for argument in arguments {
        words.push(argument.as_bytes());
    }
    shlex::bytes::try_join(words).map(OsString::from_vec)
}
