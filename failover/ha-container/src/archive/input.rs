//! Reads an archive, through its decompressor if it has one.

use std::fs::File;
use std::io::{self, BufReader, Read};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};

use bounded_read::Limit;

use crate::error::invalid;

/// The beginning of each format, and the program that reads it.
const FORMATS: [(&[u8], &str); 9] = [
    (b"\x1f\x8b", "gzip"),
    (b"\x1f\x9d", "gzip"),
    (b"BZh", "bzip2"),
    (b"\xfd7zXZ\0", "xz"),
    (b"\x5d\0\0", "xz"),
    (b"\x28\xb5\x2f\xfd", "zstd"),
    (b"\x50\x2a\x4d\x18", "zstd"),
    (b"LZIP", "lzip"),
    (b"\x89LZO", "lzop"),
];

const BUFFER: usize = 64 << 10;

pub(super) enum Input {
    Plain(BufReader<File>),
    Compressed {
        program: &'static str,
        child: Child,
        output: BufReader<ChildStdout>,
        ended: bool,
    },
}

impl Input {
    pub(super) fn open(archive: &Path) -> io::Result<Self> {
        let file = File::open(archive)?;
        let mut header = [0; 512];
        file.read_at(&mut header, 0)?;
        let is_tar = tar_core::Header::from_bytes(&header)
            .verify_checksum()
            .is_ok();
        let format = FORMATS.iter().find(|(magic, _)| header.starts_with(magic));
        let Some(&(_, program)) = format.filter(|_| !is_tar) else {
            return Ok(Self::Plain(BufReader::with_capacity(BUFFER, file)));
        };
        let mut command = Command::new(program);
        command
            .args(["-d", "-c"])
            .stdin(file)
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        let mut child = command.spawn().map_err(|error| {
            io::Error::new(
                error.kind(),
                format!("cannot run {program}, which the archive needs: {error}"),
            )
        })?;
        let output = child.stdout.take().ok_or(io::ErrorKind::BrokenPipe)?;
        Ok(Self::Compressed {
            program,
            child,
            output: BufReader::with_capacity(BUFFER, output),
            ended: false,
        })
    }

    /// Passes over so many bytes. If there are fewer, the next read finds the end.
    pub(super) fn skip(&mut self, bytes: u64) -> io::Result<()> {
        match self {
            Self::Plain(file) => file.seek_relative(bytes.min(1 << 40).cast_signed()),
            Self::Compressed { .. } => io::copy(&mut self.take(bytes), &mut io::sink()).map(drop),
        }
    }

    /// Fails if the decompressor has. With `read_rest` it runs to its end, where it verifies its checksum.
    pub(super) fn finish(&mut self, read_rest: bool) -> io::Result<()> {
        if read_rest && matches!(self, Self::Compressed { .. }) {
            io::copy(self, &mut io::sink())?;
        }
        let Self::Compressed {
            program,
            child,
            ended: true,
            ..
        } = self
        else {
            return Ok(());
        };
        let said = child
            .stderr
            .take()
            .map(|said| bounded_read::drain(said, Limit::OUTPUT));
        if child.wait()?.success() {
            return Ok(());
        }
        let said = String::from_utf8_lossy(said.as_deref().unwrap_or_default());
        Err(invalid(format!(
            "{program} failed: {}",
            node_ops::shown(said.trim())
        )))
    }
}

impl Read for Input {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self {
            Self::Plain(file) => file.read(buffer),
            Self::Compressed { output, ended, .. } => {
                let read = output.read(buffer)?;
                *ended |= read == 0 && !buffer.is_empty();
                Ok(read)
            }
        }
    }
}

impl Drop for Input {
    fn drop(&mut self) {
        if let Self::Compressed { child, .. } = self {
            let _ = child.kill().and_then(|()| child.wait());
        }
    }
}
