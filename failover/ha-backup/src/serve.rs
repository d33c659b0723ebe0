//! Serves a repository to a host that sends to it or restores from it. `session.rs` describes the protocol.

use std::fs::File;
use std::io::{self, BufRead, Read, Write};
use std::path::Path;

use bounded_read::Limit;
use node_ops::shown;
use serde::Serialize;

use crate::catalogue::entries_named;
use crate::error::{At, Error, Result, error};
use crate::layers::{Layers, send_options};
use crate::layout::{CONFIG, STREAM, TEST_RECORD, is_component_name, snapshot_time};
use crate::pieces::Pieces;
use crate::receive::receive;
use crate::repository::Repository;
use crate::survey::Surveys;

const PIECE: u64 = 256 << 10;
/// Tells the client that the requests `list`, `entries` and `receive` exist.
pub(crate) const GREETING: &[u8] = b"lists and receives";

/// Answers the requests of a [remote target](crate::Target::remote) until `input` ends.
///
/// The client can read and add backups in `dir`, and record restore tests and removed containers there.
///
/// # Errors
///
/// `InvalidInput` for an invalid request; `Io` or `Btrfs` if a backup cannot be read.
///
/// # Examples
///
/// ```no_run
/// use std::io::{stdin, stdout};
///
/// ha_backup::serve(stdin().lock(), stdout().lock(), "/backup/store1".as_ref())?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub fn serve(mut input: impl BufRead, output: impl Write, dir: &Path) -> Result<()> {
    let Some(token) = next_line(&mut input)? else {
        return Ok(());
    };
    let mut client = Client { output, token };
    let repository = Repository::new(dir);
    let mut served = None;
    client.output.write_all(GREETING).map_err(disconnected)?;
    client.reply("ok", &[])?;
    while let Some(line) = next_line(&mut input)? {
        let invalid = || {
            let line = bounded_read::excerpt(&line);
            error!(InvalidInput, "invalid request: {}", shown(&*line))
        };
        let (verb, number, container, name) =
            parse_request(&line, &client.token).ok_or_else(invalid)?;
        let is_snapshot = snapshot_time(name).is_some();
        match verb {
            "get" if is_backup_file(name) => {
                match open(&dir.join(container), name, number > 0, &mut served)? {
                    Some(data) => client.send(data, &dir.join(container).join(name))?,
                    None => {
                        client.reply("absent", &[])?;
                        continue;
                    }
                }
            }
            "list" | "entries" if !dir.try_exists().at(dir)? => {
                client.reply("absent", &[])?;
                continue;
            }
            "list" => client.send_json(&repository.list()?.containers, dir)?,
            "entries" => client.send_json(&entries_named(&dir.join(container), name)?, dir)?,
            "receive" => _ = receive(Pieces::new(&mut input), &dir.join(container), name, number)?,
            "host" => {
                let name = node_ops::host::hostname()?;
                write!(client.output, "{}", shown(&name)).map_err(disconnected)?;
            }
            "tested" if is_snapshot => repository.record_test(container, name)?,
            "removed" if is_snapshot => repository.mark_removed(container, name, true)?,
            "present" if is_snapshot => repository.mark_removed(container, name, false)?,
            _ => return Err(invalid()),
        }
        client.reply("ok", &[])?;
    }
    Ok(())
}

fn next_line(input: &mut impl BufRead) -> Result<Option<String>> {
    let line = bounded_read::read_line(input, Limit::REQUEST).map_err(disconnected)?;
    Ok(line.map(|line| String::from_utf8_lossy(line.trim_ascii_end()).into_owned()))
}

struct Client<W> {
    output: W,
    token: String,
}

impl<W: Write> Client<W> {
    fn reply(&mut self, reply: &str, data: &[u8]) -> Result<()> {
        let line = format!("\n{} {reply}\n", self.token);
        let written = self.output.write_all(&[line.as_bytes(), data].concat());
        written
            .and_then(|()| self.output.flush())
            .map_err(disconnected)
    }

    fn send_json(&mut self, value: &impl Serialize, dir: &Path) -> Result<()> {
        self.send(&serde_json::to_vec(value).at(dir)?[..], dir)
    }

    fn send(&mut self, mut data: impl Read, path: &Path) -> Result<()> {
        let mut piece = Vec::new();
        while (&mut data).take(PIECE).read_to_end(&mut piece).at(path)? > 0 {
            self.reply(&format!("data {}", piece.len()), &piece)?;
            piece.clear();
        }
        Ok(())
    }
}

/// The verb, its number, the container and the name of a file. They cannot leave the repository.
fn parse_request<'a>(line: &'a str, token: &str) -> Option<(&'a str, u64, &'a str, &'a str)> {
    let (verb, rest) = line.strip_prefix(token)?.trim_start().split_once(' ')?;
    let (number, path) = rest.split_once(" ./")?;
    let (container, name) = path.strip_suffix("/.")?.split_once('/')?;
    (!container.is_empty() && !container.starts_with('.')).then_some((
        verb,
        number.parse().ok()?,
        container,
        name,
    ))
}

fn is_backup_file(name: &str) -> bool {
    let stem = name.strip_suffix(STREAM).or(name.strip_suffix(CONFIG));
    name == TEST_RECORD || stem.is_some_and(is_component_name)
}

/// The subvolumes that the client has got since the start of its restore.
type Served = Option<(Layers, Surveys)>;

/// A subvolume is served under the name that its stream file would have. If a restore `goes_on`, it may be based on one
/// that was `served`.
fn open(
    home: &Path,
    name: &str,
    goes_on: bool,
    served: &mut Served,
) -> Result<Option<Box<dyn Read>>> {
    let path = home.join(name);
    match File::open(&path) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => {}
        file => return Ok(Some(Box::new(file.at(&path)?))),
    }
    let Some(stem) = name
        .strip_suffix(STREAM)
        .filter(|stem| home.join(stem).is_dir())
    else {
        return Ok(None);
    };
    served.take_if(|_| !goes_on);
    let (layers, surveys) = served.get_or_insert_with(|| (Layers::default(), Surveys::new(home)));
    let subvolume = surveys.open(stem)?;
    let info = subvolume.info()?;
    let parent = layers.parent(stem, &info, surveys)?;
    layers.add(stem, &info);
    let options = send_options(parent);
    Ok(Some(Box::new(subvolume.send(&options)?)))
}

fn disconnected(cause: io::Error) -> Error {
    error!(Io, "the connection to the client failed").caused_by(cause)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn paths_outside_the_backup_files_are_refused() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join("web")).unwrap();
        std::fs::write(dir.path().join("web/20200101T000000Z.config"), "abc").unwrap();
        let get = |path: &str| {
            let (input, mut output) = (format!("T\nT get 0 ./{path}/.\n"), Vec::new());
            serve(input.as_bytes(), &mut output, dir.path()).ok()?;
            String::from_utf8(output).ok()
        };
        assert_eq!(
            get("web/20200101T000000Z.config").unwrap(),
            "lists and receives\nT ok\n\nT data 3\nabc\nT ok\n"
        );
        assert_eq!(
            get("web/20200101T000000Z.stream").unwrap(),
            "lists and receives\nT ok\n\nT absent\n"
        );
        for path in [
            "../20200101T000000Z.config",
            "/20200101T000000Z.config",
            "web/../../20200101T000000Z.config",
            "web/other",
        ] {
            assert_eq!(get(path), None, "{path}");
        }
    }
}
