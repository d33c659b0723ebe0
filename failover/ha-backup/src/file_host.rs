//! Stream files on a remote host that has only a POSIX shell. The other end is `file_host.sh`.

mod cache;
mod listing;

use std::collections::{BTreeSet, HashMap};
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use bounded_read::Limit;
use btrfs_ops::stream::verify;
use node_ops::shown;

pub(crate) use self::cache::Cache;
use self::listing::Listed;
use crate::catalogue::{Entry, State, assemble, components, newest, parse_config, parse_header};
use crate::cksum::{Cksum, Summed};
use crate::error::{Context, Error, Result, ensure, error};
use crate::layout::{
    CONFIG, CONFIG_LIMIT, REMOVED, STREAM, TEST_RECORD, is_component_name, snapshot_time,
};
use crate::manifest::Manifest;
use crate::remote::{Remote, quoted};
use crate::session::{Server, Session, SharedSession};
use crate::test_record::TestRecord;

const SCRIPT: &str = include_str!("file_host.sh");
/// A shell script for the `command=` of a key in `authorized_keys`. With it, the key can only serve
/// [`Target::remote_files`](crate::Target::remote_files), for subdirectories of the lines in the file `SCRIPT.dirs`.
pub const FORCED_COMMAND: &str =
    concat!(include_str!("file_gate.sh"), include_str!("file_host.sh"));
/// Enough for the first command of a stream, whose longest attribute is a file name.
const HEADER_BYTES: u64 = 512;
/// Larger configurations are downloaded one by one.
const SMALL_CONFIG: u64 = 64 << 10;
/// The number of files in one request, which become the arguments of one command.
const BATCH: usize = 500;
const CHUNK: usize = 4 << 20;
/// The bytes per second that the slowest host is expected to read or flush.
const SLOWEST_DISK: u64 = 10 << 20;

#[derive(Clone)]
pub(crate) struct FileHost {
    pub(crate) remote: Remote,
    dir: PathBuf,
    session: SharedSession,
    pub(crate) cache: Cache,
}

impl Server for FileHost {
    const VERB: &'static str = "sh";

    fn remote(&self) -> &Remote {
        &self.remote
    }

    fn command(&self) -> Command {
        self.remote.command(&[Self::VERB], &[])
    }

    fn preamble(&self, token: &str) -> Vec<u8> {
        let (token, dir) = (format!("token={token} dir="), quoted(self.dir.as_ref()));
        [token.as_bytes(), dir.as_bytes(), b"\n", SCRIPT.as_bytes()].concat()
    }
}

impl FileHost {
    pub(crate) fn new(remote: Remote, dir: &Path) -> Self {
        Self {
            remote: remote.without_program(),
            dir: dir.to_owned(),
            session: SharedSession::default(),
            cache: Cache::default(),
        }
    }

    pub(crate) fn with<T>(&self, work: impl FnOnce(&mut Session) -> Result<T>) -> Result<T> {
        self.session.with(self, work)
    }

    /// Creates the parent of the directory, and checks that files can be written there.
    pub(crate) fn probe(&self) -> Result<()> {
        self.ask("probe", 0, "").map(drop)
    }

    /// The names of the subdirectories; `None` if the directory does not exist.
    pub(crate) fn containers(&self) -> Result<Option<Vec<String>>> {
        let output = self.ask("containers", 0, "")?;
        Ok(output.map(|output| {
            let names = output.split_terminator("/\n");
            let usable = names.filter(|name| !name.contains(['\n', char::REPLACEMENT_CHARACTER]));
            usable.map(str::to_owned).collect()
        }))
    }

    pub(crate) fn holds_backups(&self) -> Result<bool> {
        for container in self.containers()?.unwrap_or_default() {
            let files = self.files(&container)?;
            if files.keys().any(|name| snapshot_of(name).is_some()) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// As [`crate::catalogue::entries`].
    pub(crate) fn entries(&self, container: &str) -> Result<Vec<Entry>> {
        self.entries_named(container, "")
    }

    /// As [`crate::catalogue::entries_named`].
    pub(crate) fn entries_named(&self, container: &str, prefix: &str) -> Result<Vec<Entry>> {
        let mut files = self.files_around(container, prefix)?;
        files.retain(|name, _| name.starts_with(prefix) || name == TEST_RECORD);
        let record = (files.get(TEST_RECORD).filter(|file| file.is_file))
            .map(|_| self.get(container, TEST_RECORD, Limit::STATE))
            .transpose()?;
        let corrupt = TestRecord::parse(record.flatten().as_deref()).corrupt;
        let entries = self.cache.with(container, |known| {
            known.retain(prefix, |name| {
                files.get(name).map(|file| (file.bytes, &*file.line))
            });
            let unknown = files.iter().filter(|(name, _)| !known.has(name));
            let heads = self.heads(container, unknown)?;
            let path = |name: &str| self.dir.join(container).join(name);
            let head = |name: &str| match heads.get(name) {
                None if files.contains_key(name) => Err(error!(
                    Io,
                    "{}: cannot be read on {}",
                    shown(&path(name)),
                    self.remote.host()
                )),
                head => Ok(head.map(Vec::as_slice)),
            };
            let streams = files.iter().filter_map(|(name, file)| {
                let stem = stream_name(name).filter(|_| file.is_file)?;
                let read =
                    || parse_header(head(name)?.unwrap_or_default(), file.bytes, &path(name));
                let state = known.stream(name, &file.line, read);
                Some((stem.to_owned(), state.unwrap_or_else(State::unreadable)))
            });
            let streams = streams.collect();
            let manifest = |name: &str| {
                let name = format!("{name}{CONFIG}");
                let read = || Ok(parse_config(head(&name)?, &path(&name))?.1);
                match files.get(&name) {
                    Some(file) => known.manifest(&name, (file.bytes, Some(&file.line)), read),
                    None => read(),
                }
            };
            let is_removed = |name: &str| files.contains_key(&format!("{name}{REMOVED}"));
            Ok(assemble(streams, manifest, is_removed, &corrupt))
        });
        self.cache.save(container);
        entries
    }

    /// Those of these streams that no longer hold what was sent.
    pub(crate) fn corrupt_streams(
        &self,
        container: &str,
        names: impl Iterator<Item = String>,
    ) -> Result<BTreeSet<String>> {
        let (mut corrupt, mut computes_sums) = (BTreeSet::new(), true);
        for name in names {
            let file = format!("{name}{STREAM}");
            let path = format!("{container}/{file}");
            let sent = self.cache.with(container, |known| known.sum(&file));
            if let Some(sent) = sent.filter(|_| computes_sums) {
                let stored = self.with(|session| {
                    session.request("sum", 0, &path)?;
                    printed_sum(session, Duration::from_secs(sent[1] / SLOWEST_DISK))
                });
                match stored {
                    Ok(stored) if stored == sent => continue,
                    Ok(stored) => computes_sums = !stored.is_empty(),
                    Err(error) if error.is_stall() => return Err(error),
                    // A forced command that an earlier release has installed lacks the request.
                    Err(_) => computes_sums = false,
                }
            }
            // Without a matching sum, the checksums in the stream decide.
            let mut sum = Cksum::new();
            let is_intact = self.with(|session| {
                session.request("get", 0, &path)?;
                session.data(|data| Ok(verify(Summed(data, &mut sum)).is_ok()))
            })?;
            match is_intact {
                Some(true) => self
                    .cache
                    .with(container, |known| known.set_sum(&file, &sum)),
                Some(false) => _ = corrupt.insert(name),
                // It has just been pruned.
                None => {}
            }
        }
        self.cache.save(container);
        Ok(corrupt)
    }

    /// Writes a small file.
    pub(crate) fn put(&self, path: &str, bytes: &[u8]) -> Result<()> {
        let (container, name) = path.split_once('/').unwrap_or_default();
        self.with(|session| {
            let mut upload = Upload::begin(session, path)?;
            upload.push(bytes)?;
            upload.commit()
        })?;
        if name.ends_with(CONFIG) {
            let (size, parse) = (bytes.len() as u64, || Ok(Manifest::split(bytes)?.1));
            // A listing reports one that is invalid.
            let _ = (self.cache).with(container, |known| known.manifest(name, (size, None), parse));
        }
        Ok(())
    }

    /// Writes a send stream, which is verified on the way. Returns its size.
    pub(crate) fn put_stream(&self, path: &str, stream: impl Read) -> Result<u64> {
        let (container, name) = path.split_once('/').unwrap_or_default();
        let sum = self.with(|session| {
            let mut tee = Tee {
                stream,
                upload: Upload::begin(session, path)?,
            };
            verify(&mut tee).context(shown(path))?;
            tee.upload.commit()
        })?;
        self.cache
            .with(container, |known| known.replace_stream(name, &sum));
        Ok(sum.bytes())
    }

    fn get(&self, container: &str, name: &str, limit: Limit) -> Result<Option<Vec<u8>>> {
        self.with(|session| session.get(&format!("{container}/{name}"), limit))
    }

    /// Deletes files in this order. Their names must not contain blanks.
    pub(crate) fn remove(&self, container: &str, names: &[String]) -> Result<()> {
        names.chunks(BATCH).try_for_each(|batch| {
            self.with(|session| {
                session.request("remove", 0, container)?;
                session.write(format!("{}\n", batch.join(" ")).as_bytes())?;
                session.output().map(drop)
            })
        })
    }

    /// Takes a container's backups from the directory `store` beside this one.
    pub(crate) fn adopt(&self, store: &str, container: &str) -> Result<()> {
        ensure!(
            !store.contains('\n'),
            InvalidInput,
            "{}: invalid name",
            shown(store)
        );
        self.with(|session| {
            session.request("adopt", 0, container)?;
            session.write(format!("{store}\n").as_bytes())?;
            session.output().map(drop)
        })
    }

    /// The root file system is deleted first: without it the rest is no longer a snapshot.
    pub(crate) fn remove_entry(&self, container: &str, entry: &Entry) -> Result<()> {
        let streams = components(std::slice::from_ref(entry));
        let mut names: Vec<_> = streams.map(|(name, _)| name + STREAM).collect();
        names.reverse();
        names.extend([CONFIG, REMOVED].map(|ending| format!("{}{ending}", entry.name)));
        self.remove(container, &names)
    }

    /// Deletes what interrupted sends have left before the newest snapshot, and returns the names.
    pub(crate) fn remove_orphans(&self, container: &str) -> Result<Vec<String>> {
        let entries = self.entries(container)?;
        let Some(newest) = newest(&entries) else {
            return Ok(Vec::new());
        };
        let files = self.files(container)?;
        let is_orphan = |name: &str| {
            let unfinished = unfinished_name(name);
            let Some(snapshot) = snapshot_of(unfinished.unwrap_or(name)) else {
                return false;
            };
            // A directory of that name is a subvolume, which needs its configuration.
            let exists = |ending| files.contains_key(&format!("{snapshot}{ending}"));
            *snapshot < *newest.name && (unfinished.is_some() || !(exists(STREAM) || exists("")))
        };
        let orphans = files
            .iter()
            .filter(|(name, f)| f.is_file && is_orphan(name));
        let orphans: Vec<_> = orphans.map(|(name, _)| name.clone()).collect();
        self.remove(container, &orphans)?;
        Ok(orphans)
    }

    fn ask(&self, verb: &str, number: u64, path: &str) -> Result<Option<String>> {
        let output = self.with(|session| {
            session.request(verb, number, path)?;
            session.output()
        })?;
        Ok(output.map(|bytes| String::from_utf8_lossy(&bytes).into_owned()))
    }

    /// The headers of the stream files, and the configurations. Unreadable files are left out.
    fn heads<'f>(
        &self,
        container: &str,
        files: impl Iterator<Item = (&'f String, &'f Listed)>,
    ) -> Result<HashMap<String, Vec<u8>>> {
        let mut heads = HashMap::new();
        let (mut streams, mut configs) = (Vec::new(), Vec::new());
        for (name, file) in files.filter(|(_, file)| file.is_file) {
            let is_config = name.strip_suffix(CONFIG).and_then(snapshot_time).is_some();
            if stream_name(name).is_some() {
                streams.push((name.as_str(), file.bytes.min(HEADER_BYTES)));
            } else if is_config && file.bytes <= SMALL_CONFIG {
                configs.push((name.as_str(), file.bytes));
            } else if is_config && file.bytes <= CONFIG_LIMIT.bytes() {
                let text = self.get(container, name, CONFIG_LIMIT)?;
                heads.extend(text.map(|text| (name.clone(), text)));
            }
        }
        for (wanted, bytes) in [(streams, HEADER_BYTES), (configs, SMALL_CONFIG)] {
            for batch in wanted.chunks(BATCH) {
                let names: Vec<_> = batch.iter().map(|(name, _)| *name).collect();
                let output = self.with(|session| {
                    session.request("heads", bytes, container)?;
                    session.write(format!("{}\n", names.join(" ")).as_bytes())?;
                    session.output()
                })?;
                heads.extend(split_heads(&output.unwrap_or_default(), batch));
            }
        }
        Ok(heads)
    }
}

impl std::fmt::Debug for FileHost {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.remote.fmt(f)
    }
}

/// A file that gets its name only when the host has shown that it holds what was sent.
struct Upload<'a> {
    session: &'a mut Session,
    path: &'a str,
    pending: Vec<u8>,
    sum: Cksum,
}

impl<'a> Upload<'a> {
    fn begin(session: &'a mut Session, path: &'a str) -> Result<Self> {
        session.request("begin", 0, path)?;
        Ok(Self {
            session,
            path,
            pending: Vec::new(),
            sum: Cksum::new(),
        })
    }

    fn push(&mut self, bytes: &[u8]) -> Result<()> {
        self.sum.update(bytes);
        self.pending.extend(bytes);
        if self.pending.len() >= CHUNK {
            self.flush()?;
        }
        Ok(())
    }

    fn flush(&mut self) -> Result<()> {
        let bytes = self.pending.len() as u64;
        self.session.request("append", bytes, "")?;
        self.session.write(&self.pending)?;
        self.pending.clear();
        Ok(())
    }

    fn commit(mut self) -> Result<Cksum> {
        self.flush()?;
        let time = Duration::from_secs(self.sum.bytes() / SLOWEST_DISK);
        ensure!(
            self.stored_checksum(time)? == self.sum.printed(),
            Damaged,
            "{}: the file on the target differs from what was sent, and was discarded; check the target's disk",
            shown(self.path)
        );
        self.session.request("commit", 0, "")?;
        self.session.slow_output(time)?;
        Ok(self.sum)
    }

    fn stored_checksum(&mut self, time: Duration) -> Result<Vec<u64>> {
        self.session.request("checksum", 0, "")?;
        let printed = printed_sum(self.session, time)?;
        if !printed.is_empty() {
            return Ok(printed);
        }
        // The host has no cksum.
        let mut sum = Cksum::new();
        self.session.request("reread", 0, "")?;
        self.session.data(|data| {
            io::copy(data, &mut sum)
                .map_err(|e| error!(Remote, "cannot read {}", shown(self.path)).caused_by(e))
        })?;
        Ok(sum.printed().to_vec())
    }
}

/// The numbers that `cksum` has printed in reply to a request; none if the host lacks it.
fn printed_sum(session: &mut Session, time: Duration) -> Result<Vec<u64>> {
    let printed = session.slow_output(time)?.unwrap_or_default();
    let printed = String::from_utf8_lossy(&printed);
    let numbers = printed.split_whitespace().map_while(|n| n.parse().ok());
    Ok(numbers.collect())
}

/// Uploads what is read from it.
struct Tee<'a, R> {
    stream: R,
    upload: Upload<'a>,
}

impl<R: Read> Read for Tee<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.stream.read(buffer)?;
        let pushed = self.upload.push(&buffer[..count]);
        pushed.map_err(io::Error::other::<Error>)?;
        Ok(count)
    }
}

/// Splits the output of `head` for files of which so many bytes are expected. Another heading follows the last one.
fn split_heads(mut output: &[u8], files: &[(&str, u64)]) -> Vec<(String, Vec<u8>)> {
    let mut heads = Vec::new();
    for (name, bytes) in files {
        let heading = format!("==> {name} <==\n").into_bytes();
        let Some(at) = output.windows(heading.len()).position(|w| w == heading) else {
            continue;
        };
        output = &output[at + heading.len()..];
        let split = usize::try_from(*bytes).ok();
        if let Some((head, rest)) = split.and_then(|at| output.split_at_checked(at))
            && rest.starts_with(b"\n==> ")
        {
            heads.push(((*name).to_owned(), head.to_vec()));
            output = rest;
        }
    }
    heads
}

fn stream_name(file: &str) -> Option<&str> {
    file.strip_suffix(STREAM)
        .filter(|stem| is_component_name(stem))
}

/// The snapshot that a stream file, configuration or mark belongs to.
fn snapshot_of(file: &str) -> Option<&str> {
    let stem = [STREAM, CONFIG, REMOVED]
        .iter()
        .find_map(|ending| file.strip_suffix(ending))?;
    stem.split('.').next().filter(|_| is_component_name(stem))
}

/// The final name of `.NAME.TOKEN.new`.
fn unfinished_name(file: &str) -> Option<&str> {
    let name = file.strip_prefix('.')?.strip_suffix(".new")?;
    let (name, token) = name.rsplit_once('.')?;
    token.bytes().all(|b| b.is_ascii_hexdigit()).then_some(name)
}

#[cfg(test)]
mod tests;
