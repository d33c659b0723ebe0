//! Server of the remote protocol.

use std::fs::{self, File};
use std::io::{BufRead, BufReader, Read};
use std::path::Path;

use btrfs_ops::{ReceiveOptions, Received};
use node_ops::{files, shown};

use crate::availability::require_mounted;
use crate::error::{At, Result, ensure, error};
use crate::layout::{CONFIG_LIMIT, parse_part_name, snapshot_time, with_config};

/// Receives one subvolume from the sender of a remote target and stores it as `into/name`.
///
/// `input` carries `config_bytes` bytes of configuration followed by a send stream.
///
/// # Errors
///
/// `InvalidInput` for a bad name or size, `AlreadyExists` if the name is taken, `NotMounted` if the
/// disk of `into` is not, and `Damaged` or `Btrfs` if the input is truncated or corrupt.
///
/// # Examples
///
/// ```no_run
/// use ha_backup::receive;
///
/// let into = "/backup/store1/web".as_ref();
/// receive(std::io::stdin(), into, "20261122T140032Z", 512)?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub fn receive(
    mut input: impl Read,
    into: &Path,
    name: &str,
    config_bytes: u64,
) -> Result<Received> {
    let part = parse_part_name(name).is_some();
    ensure!(
        part || snapshot_time(name).is_some(),
        InvalidInput,
        "{}: invalid snapshot name; expected a time such as 20261122T140032Z",
        shown(name)
    );
    let to = into.join(name);
    ensure!(
        fs::symlink_metadata(&to).is_err(),
        AlreadyExists,
        "{}: the snapshot already exists",
        shown(&to)
    );
    ensure!(
        config_bytes <= CONFIG_LIMIT.bytes(),
        InvalidInput,
        "a configuration of {config_bytes} bytes exceeds the limit of {CONFIG_LIMIT}"
    );
    let unreadable = |e: std::io::Error| error!(Io, "cannot read the input").caused_by(e);
    let config = bounded_read::read_from(input.by_ref().take(config_bytes), CONFIG_LIMIT)
        .map_err(unreadable)?;
    ensure!(
        config.len() as u64 == config_bytes,
        Damaged,
        "the input ends within the configuration: received {} of {config_bytes} bytes",
        config.len()
    );
    // Before anything is created.
    let mut input = BufReader::new(input);
    ensure!(
        !input.fill_buf().map_err(unreadable)?.is_empty(),
        Damaged,
        "the input is empty: no snapshot was received"
    );
    require_mounted(into)?;
    files::make_dirs(into, files::PRIVATE_DIR)?;
    let config = (!part).then_some(&config[..]);
    with_config(&to, config, || {
        let fd = File::open(into).at(into)?;
        let received = btrfs_ops::receive(&fd, input, &ReceiveOptions::new().name(name).sparse())?;
        ensure!(
            !received.subvolumes.is_empty(),
            Damaged,
            "the stream contains no snapshot"
        );
        Ok(received)
    })
}
