//! Writing: edits of a file that keep everything else as it is, and new resource files.

use std::fmt::Write as _;
use std::fs;
use std::io::{self, Write as _};
use std::ops::Range;
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bounded_read::Limit;

use crate::error::{Error, ErrorKind, Problem, Result};
use crate::model::{Config, MetaDisk};
use crate::pieces::Pieces;
use crate::quote::{is_plain, quoted, value_of};
use crate::schema::{self, Drbdadm, Kind, Section, SkipIn};
use crate::source::Sources;
use crate::syntax::{self, Body, Statement, Token};

/// The text of a configuration file, for edits.
///
/// Comments, layout and all other statements stay as they are. A place is named by the words in front of the enclosing
/// blocks:
///
/// ```
/// let mut file = drbd_conf::Document::parse("resource r0 { # ours\n  net { timeout 60; }\n}\n", "r0.res")?;
/// file.set(&["resource r0", "net"], "timeout", "50")?;
/// file.set(&["resource r0", "disk"], "on-io-error", "detach")?;
/// file.remove(&["resource r0", "startup"], "become-primary-on")?;
/// assert_eq!(
///     file.text(),
///     "resource r0 { # ours\n  net { timeout 50; }\n  disk {\n    on-io-error detach;\n  }\n}\n"
/// );
/// # Ok::<(), drbd_conf::Error>(())
/// ```
#[derive(Clone)]
pub struct Document {
    name: PathBuf,
    text: Pieces,
}

/// A byte that is not UTF-8, as in an old comment, is held as this private character plus its value.
const RAW_BYTES: u32 = 0x10_ff00;

fn decode(bytes: &[u8]) -> String {
    let raw = |byte: &u8| char::from_u32(RAW_BYTES + u32::from(*byte));
    let chunks = bytes.utf8_chunks();
    chunks
        .flat_map(|chunk| {
            chunk
                .valid()
                .chars()
                .chain(chunk.invalid().iter().filter_map(raw))
        })
        .collect()
}

fn encode(text: &str) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(text.len());
    for c in text.chars() {
        match u32::from(c).checked_sub(RAW_BYTES) {
            Some(raw @ 0x80..) => bytes.push(raw as u8),
            _ => bytes.extend(c.encode_utf8(&mut [0; 4]).bytes()),
        }
    }
    bytes
}

impl std::fmt::Debug for Document {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        // The text can contain secrets.
        f.debug_struct("Document")
            .field("name", &self.name)
            .finish_non_exhaustive()
    }
}

/// The place of a statement, or of the end of a block, in the text.
enum Found {
    /// A statement: from its first word to after its `;` or `}`.
    Statement(usize, usize),
    /// The block exists and has no such statement: the positions of its `{` and `}`, and the start of its last
    /// statement.
    Block(usize, usize, Option<usize>),
    /// Only this many of the blocks exist; the rest as in `Block`.
    Missing(usize, usize, usize, Option<usize>),
}

impl Document {
    /// Parses a text. `name` is used in messages.
    ///
    /// # Errors
    /// `Syntax` if the text does not consist of statements and blocks. Their meaning is not checked.
    pub fn parse(text: impl Into<String>, name: impl AsRef<Path>) -> Result<Document> {
        let text = text.into();
        let name = name.as_ref().to_owned();
        let text = Pieces::of(&text).map_err(|problem| {
            let mut sources = Sources::default();
            sources.add(&name, Arc::new(text.clone()));
            Error::new(
                ("parse", &name.display()),
                ErrorKind::Syntax,
                vec![problem.locate(&sources)],
                None,
            )
        })?;
        Ok(Document { name, text })
    }

    /// Reads a file. Comments may be in any encoding, and are saved as they were.
    ///
    /// # Errors
    /// `Io`, and as [`Document::parse`].
    pub fn open(path: impl AsRef<Path>) -> Result<Document> {
        let path = path.as_ref();
        let bytes = bounded_read::read(path, Limit::CONFIG)
            .map_err(|e| file_error("open", path, "read", e))?;
        Document::parse(decode(&bytes), path)
    }

    /// Returns the text with all edits.
    pub fn text(&self) -> &str {
        self.text.whole()
    }

    /// Returns the words of every statement in a block, and the words in front of every block in it. An empty list
    /// means the whole file.
    ///
    /// ```
    /// let file = drbd_conf::Document::parse("resource r0 { protocol C; net { } }", "r0.res")?;
    /// assert_eq!(file.heads(&[]), ["resource r0"]);
    /// assert_eq!(file.heads(&["resource r0"]), ["protocol C", "net"]);
    /// # Ok::<(), drbd_conf::Error>(())
    /// ```
    pub fn heads(&self, block: &[&str]) -> Vec<String> {
        let Ok(tokens) = syntax::tokens(self.text.around(block), 0) else {
            return Vec::new();
        };
        let statements = syntax::statements(&tokens).unwrap_or_default();
        let mut here = &statements[..];
        for name in block {
            let inner = here.iter().find_map(|s| match &s.body {
                Body::Block(inner) if is(s, name) => Some(inner),
                _ => None,
            });
            here = inner.map_or(&[], |inner| &inner[..]);
        }
        let head = |s: &Statement<'_>| {
            let words: Vec<&str> = s.words.iter().map(|w| &*w.text).collect();
            words.join(" ")
        };
        here.iter().map(head).collect()
    }

    /// Returns the value of a statement in a block: the words after `keyword`.
    pub fn get(&self, block: &[&str], keyword: &str) -> Option<String> {
        let value = |head: String| match head.split_once(' ') {
            Some((k, value)) if k == keyword => Some(value.to_owned()),
            None if head == keyword => Some(String::new()),
            _ => None,
        };
        self.heads(block).into_iter().find_map(value)
    }

    /// Rewrites outdated forms in `common` and in every resource: the `syncer` section, options under a former name,
    /// and options without a meaning. Returns one line for each change.
    ///
    /// # Errors
    /// `Invalid` if a new value contains a character that strings cannot have.
    pub fn modernize(&mut self) -> Result<Vec<String>> {
        let mut done = Vec::new();
        for block in self.heads(&[]) {
            if block != "common" && !block.starts_with("resource ") {
                continue;
            }
            for old in self.heads(&[&block, "syncer"]) {
                let (name, value) = old.split_once(' ').unwrap_or((&old, "yes"));
                let Some(now) = schema::find_syncer(name) else {
                    continue;
                };
                let section = now.spec.section.keyword();
                self.set(&[&block, section], now.spec.name, value)?;
                done.push(format!(
                    "{block}: syncer {{ {old}; }} is now {section} {{ {} {value}; }}",
                    now.spec.name
                ));
            }
            if self.remove(&[&block], "syncer")? {
                done.push(format!("{block}: the syncer section is gone"));
            }
            for section in [Section::Disk, Section::Net, Section::Handlers] {
                let place = [&block, section.keyword()];
                for old in self.heads(&place) {
                    let (name, value) = old.split_once(' ').unwrap_or((&old, "yes"));
                    let Some(now) = schema::find(section, name) else {
                        continue;
                    };
                    let ignored = matches!(now.spec.kind, schema::Kind::Ignored);
                    if !now.renamed && !ignored {
                        continue;
                    }
                    self.remove(&place, name)?;
                    if ignored {
                        done.push(format!("{block}: {name} is gone"));
                        continue;
                    }
                    let value = if now.negated { "no" } else { value };
                    self.set(&place, now.spec.name, value)?;
                    done.push(format!("{block}: {name} is now {} {value}", now.spec.name));
                }
            }
        }
        Ok(done)
    }

    /// Sets a statement of the form `KEYWORD VALUE;` in a block. Missing blocks are created.
    ///
    /// The value is put in quotes if it needs them.
    ///
    /// # Errors
    /// `Invalid` if the value or a name contains a character that strings cannot have, or if the outermost block is
    /// missing and cannot be created.
    pub fn set(&mut self, block: &[&str], keyword: &str, value: &str) -> Result<()> {
        if value.contains('\n') || value.contains('\0') || value.len() > 255 {
            let text = format!("{keyword}: a value of one line and at most 255 bytes is possible");
            return Err(Error::plain(
                ("edit", &self.name.display()),
                ErrorKind::Invalid,
                "bad-value",
                text,
                None,
            ));
        }
        let statement = format!("{keyword} {};", value_of(keyword, value));
        self.put(block, keyword, &statement)
    }

    /// Puts a statement in the place of the one with this keyword, or else at the end of the block.
    fn put(&mut self, block: &[&str], keyword: &str, statement: &str) -> Result<()> {
        let mut text = self.text.around(block).to_owned();
        match find(&text, block, keyword, false)? {
            Found::Statement(from, to) => text.replace_range(from..to, statement),
            Found::Block(open, close, last) => insert(&mut text, open, close, last, &[], statement),
            Found::Missing(depth, open, close, last) => {
                insert(&mut text, open, close, last, &block[depth..], statement)
            }
        }
        self.replace(block, text)
    }

    /// Replaces the text around a block, unless the result cannot be parsed.
    fn replace(&mut self, block: &[&str], text: String) -> Result<()> {
        if let Err(whole) = self.text.replace(block, text) {
            *self = Document::parse(whole, &self.name)?;
        }
        Ok(())
    }

    /// Adds a statement or a block, as it is written, at the end of a block. Missing blocks are created.
    ///
    /// ```
    /// let mut file = drbd_conf::Document::parse("resource r0 { }", "r0.res")?;
    /// file.append(&["resource r0"], "connection-mesh { hosts a b c; }")?;
    /// assert_eq!(file.heads(&["resource r0", "connection-mesh"]), ["hosts a b c"]);
    /// # Ok::<(), drbd_conf::Error>(())
    /// ```
    ///
    /// # Errors
    /// `Syntax` if the result cannot be parsed. The text then stays as it was.
    pub fn append(&mut self, block: &[&str], statement: &str) -> Result<()> {
        // No statement has this keyword.
        self.put(block, "\n", statement)
    }

    /// Removes a statement, or a block by the words in front of it. Tells whether it existed.
    ///
    /// # Errors
    /// None for a document that was parsed.
    pub fn remove(&mut self, block: &[&str], keyword: &str) -> Result<bool> {
        let mut text = self.text.around(block).to_owned();
        let Found::Statement(from, to) = find(&text, block, keyword, true)? else {
            return Ok(false);
        };
        text.replace_range(with_line(&text, from, to), "");
        self.replace(block, text)?;
        Ok(true)
    }

    /// Rewrites, at any depth, what `reader` does not accept and what needs no decision: options that the release does
    /// not have are removed (`fencing` moves to the right section), numbers out of range become the nearest valid ones,
    /// old names become new ones, and words get the quotes they need. Returns one line for each change.
    ///
    /// Does not change which nodes are connected and how, e.g. `connection` for 8.4: a person has to decide that.
    /// [`Config::findings_for`] names these statements.
    ///
    /// # Errors
    /// None for a document that was parsed.
    pub fn fit(&mut self, reader: Drbdadm) -> Result<Vec<String>> {
        let broken = |problem: Problem| {
            Error::plain(
                ("edit", &self.name.display()),
                ErrorKind::Syntax,
                "syntax",
                problem.message(),
                None,
            )
        };
        let mut fitting = Fitting {
            text: self.text(),
            reader,
            place: Vec::new(),
            edits: Vec::new(),
            done: Vec::new(),
            fencing: Vec::new(),
        };
        let tokens = syntax::tokens(self.text(), 0).map_err(broken)?;
        fitting.statements(&syntax::statements(&tokens).map_err(broken)?);
        let Fitting {
            mut edits,
            mut done,
            fencing,
            ..
        } = fitting;
        edits.sort_by_key(|(range, _)| range.start);
        let mut text = self.text().to_owned();
        for (range, new) in edits.into_iter().rev() {
            text.replace_range(range, &new);
        }
        self.replace(&[], text)?;
        let section = match reader {
            Drbdadm::V84 => "disk",
            Drbdadm::V9 { .. } => "net",
        };
        for (block, policy) in fencing {
            let place = [block.as_str(), section];
            if self.get(&place, "fencing").is_none() {
                self.set(&place, "fencing", &policy)?;
                done.push(format!("{block} {section}: fencing {policy}"));
            }
        }
        Ok(done)
    }

    /// Writes the file atomically, readable only by its owner if it contains a secret.
    ///
    /// On return it is on stable storage.
    ///
    /// # Errors
    /// `Io`.
    pub fn save(&self, path: impl AsRef<Path>) -> Result<()> {
        save(path.as_ref(), self.text())
    }
}

/// Inserts a statement in front of a `}`, in new blocks if needed.
fn insert(
    text: &mut String,
    open: usize,
    close: usize,
    last: Option<usize>,
    blocks: &[&str],
    what: &str,
) {
    let indent_of = |at: usize| {
        let start = text[..at].rfind('\n').map_or(0, |i| i + 1);
        let line = &text[start..at];
        line[..line.len() - line.trim_start().len()].to_owned()
    };
    let outermost = open == usize::MAX;
    let in_one_line = !outermost && !text[open..close].contains('\n');
    if in_one_line && blocks.is_empty() {
        let gap = if text[..close].ends_with(' ') {
            ""
        } else {
            " "
        };
        text.insert_str(close, &format!("{gap}{what} "));
        return;
    }
    let indent = match last {
        _ if outermost => String::new(),
        Some(at) if !in_one_line => indent_of(at),
        _ => indent_of(open) + "  ",
    };
    let mut new = String::new();
    for (i, block) in blocks.iter().enumerate() {
        let _ = writeln!(new, "{indent}{}{block} {{", "  ".repeat(i));
    }
    let _ = writeln!(new, "{indent}{}{what}", "  ".repeat(blocks.len()));
    for i in (0..blocks.len()).rev() {
        let _ = writeln!(new, "{indent}{}}}", "  ".repeat(i));
    }
    if outermost {
        if !text.is_empty() && !text.ends_with('\n') {
            text.push('\n');
        }
        text.push_str(&new);
        return;
    }
    let line = text[..close].rfind('\n').map_or(0, |i| i + 1);
    if text[line..close].trim().is_empty() && line > open {
        text.insert_str(line, &new);
    } else {
        let closing = indent_of(open);
        text.insert_str(close, &format!("\n{new}{closing}"));
    }
}

/// The range of a statement; including the line if nothing else is on it.
fn with_line(text: &str, from: usize, to: usize) -> Range<usize> {
    let start = text[..from].rfind('\n').map_or(0, |i| i + 1);
    let end = text[to..].find('\n').map_or(text.len(), |i| to + i);
    match text[start..from].trim().is_empty() && text[to..end].trim().is_empty() {
        true => start..(end + 1).min(text.len()),
        false => from..to,
    }
}

/// A text that is being adapted to one `drbdadm`.
struct Fitting<'t> {
    text: &'t str,
    reader: Drbdadm,
    /// The words in front of the enclosing blocks.
    place: Vec<String>,
    /// Ranges of the text and their replacements, without overlaps.
    edits: Vec<(Range<usize>, String)>,
    done: Vec<String>,
    /// For every `fencing` in the wrong section: the outermost block and the policy.
    fencing: Vec<(String, String)>,
}

impl Fitting<'_> {
    fn statements(&mut self, all: &[Statement<'_>]) {
        for st in all {
            let keyword = st.keyword();
            let readers = schema::statement(keyword);
            match &st.body {
                _ if keyword == "skip" => self.skip(st),
                Body::None if !readers.has(self.reader) && keyword != "template-file" => {
                    self.remove(st, &readers.to_string());
                }
                Body::None if keyword == "protocol" && self.protocol_in_net(st, all) => {
                    self.remove(st, "another value is set below");
                }
                Body::None => self.words(st, 1),
                Body::Block(inner) => {
                    self.words(st, 1);
                    let words: Vec<&str> = st.words.iter().map(|w| &*w.text).collect();
                    self.place.push(words.join(" "));
                    match section_of(st) {
                        Some(section) => self.section(section, inner, all),
                        // The old section is rewritten as a whole, see `modernize`.
                        None if keyword == "syncer" => {}
                        None => self.statements(inner),
                    }
                    self.place.pop();
                }
            }
        }
    }

    /// Removes a `skip` block where this drbdadm does not accept it.
    fn skip(&mut self, st: &Statement<'_>) {
        let place = match self.place.last().map(|p| p.split(' ').next().unwrap_or(p)) {
            None => SkipIn::File,
            Some("path" | "connection-mesh") => SkipIn::Path,
            Some(_) => SkipIn::Block,
        };
        let words = &st.words[1..];
        let plain = |w: &Token<'_>| w.kind != syntax::Kind::Word || is_plain(&w.text);
        let readers = schema::skip(words.len(), words.iter().all(plain), place);
        if !readers.has(self.reader) {
            self.remove(st, "this drbdadm does not pass over it here");
        }
    }

    /// Whether a later `net` section overrides an old `protocol`, for DRBD 9.
    fn protocol_in_net(&self, st: &Statement<'_>, around: &[Statement<'_>]) -> bool {
        let in_it = |net: &Statement<'_>| match &net.body {
            Body::Block(inner) => inner.iter().any(|s| s.keyword() == "protocol"),
            Body::None => false,
        };
        let behind = |s: &&Statement<'_>| s.span().start > st.span().start;
        let mut nets = around
            .iter()
            .filter(behind)
            .filter(|s| s.keyword() == "net");
        matches!(self.reader, Drbdadm::V9 { .. }) && nets.any(in_it)
    }

    fn said(&mut self, what: String) {
        let place = match self.place.is_empty() {
            true => String::new(),
            false => self.place.join(" ") + ": ",
        };
        self.done.push(place + &what);
    }

    fn remove(&mut self, st: &Statement<'_>, why: &str) {
        let (from, to) = (st.span().start as usize, st.end as usize);
        self.edits
            .push((with_line(self.text, from, to), String::new()));
        self.said(format!("{} is gone: {why}", st.keyword()));
    }

    /// Adds quotes to names that need them.
    fn words(&mut self, st: &Statement<'_>, first: usize) {
        const NAMING: &[&str] = &[
            "become-primary-on",
            "disk",
            "host",
            "hosts",
            "ignore-on",
            "include",
            "on",
            "resource",
            "stacked-on-top-of",
            "template-file",
        ];
        if !NAMING.contains(&st.keyword()) {
            return;
        }
        // An address may follow the name of an end.
        let most = if st.keyword() == "host" {
            1
        } else {
            st.words.len()
        };
        for word in st.words.iter().skip(first).take(most) {
            if word.kind == syntax::Kind::Word && !is_plain(&word.text) {
                self.replace(word, quoted(&word.text));
            }
        }
    }

    fn replace(&mut self, word: &Token<'_>, new: String) {
        let old = word.span.start as usize..word.span.end as usize;
        self.said(format!("{} is now {new}", &self.text[old.clone()]));
        self.edits.push((old, new));
    }

    /// A section and the statements around it, among which may be an old `protocol`.
    fn section(&mut self, section: Section, inner: &[Statement<'_>], around: &[Statement<'_>]) {
        let compared = matches!(section, Section::Disk | Section::Net);
        let of_9 = matches!(self.reader, Drbdadm::V9 { .. });
        let called = |st: &Statement<'_>| {
            let spec = schema::find(section, st.keyword()).map(|found| found.spec.name);
            spec.filter(|_| compared && of_9)
        };
        let outside = around.iter().filter(|st| st.keyword() == "protocol");
        for (n, st) in inner.iter().enumerate() {
            // The last value counts. An old `protocol` after the section counts as if it were in it.
            let mut later = inner[n + 1..].iter();
            let mut behind = outside.clone().filter(|o| o.span().start > st.span().start);
            let again = called(st).is_some_and(|name| {
                later.any(|l| called(l) == Some(name))
                    || section == Section::Net && name == "protocol" && behind.next().is_some()
            });
            match again {
                true => self.remove(st, "another value is set below"),
                false => self.option(section, st),
            }
        }
    }

    fn option(&mut self, section: Section, st: &Statement<'_>) {
        let name = st.keyword();
        if name == "become-primary-on" {
            return self.words(st, 1);
        }
        let Some(found) = schema::find(section, name) else {
            return;
        };
        let spec = found.spec;
        if matches!(spec.kind, Kind::Ignored) {
            return self.remove(st, "it has no meaning any more");
        }
        let value = st.words.get(1);
        if !spec.readers.has(self.reader) {
            let policy = value.filter(|_| spec.name == "fencing");
            self.remove(st, &spec.readers.to_string());
            let block = self.place.first().cloned().unwrap_or_default();
            self.fencing
                .extend(policy.map(|p| (block, p.text.to_string())));
            return;
        }
        let mut now = value.map(|v| v.text.to_string());
        if found.negated {
            now = Some("no".into());
        }
        if let (Kind::Number { unit, .. }, Some(v)) = (spec.kind, value)
            && let Some(n) = schema::parse_number(&v.text, unit)
            && let Some((nearest, readers)) = schema::narrower(spec, n)
            && !readers.has(self.reader)
        {
            now = Some(nearest.to_string());
        }
        let new = match &now {
            Some(v) => format!("{} {}", spec.name, value_of(spec.name, v)),
            None => spec.name.to_owned(),
        };
        let last = st.words.last().map_or(st.span(), |w| w.span);
        let old = st.span().start as usize..last.end as usize;
        let as_written = match value {
            Some(v) if v.kind == syntax::Kind::Word => value_of(spec.name, &v.text) == v.text,
            // Quotes are harmless, except for `yes` and `no`.
            Some(_) => !matches!(spec.kind, Kind::Flag),
            None => true,
        };
        let same_value = now.as_deref() == value.map(|v| &*v.text);
        if spec.name == name && same_value && as_written || st.words.len() > 2 {
            return;
        }
        match spec.name == "shared-secret" {
            true => self.said(format!("{} is in quotes", spec.name)),
            false => self.said(format!("{} is now {new}", &self.text[old.clone()])),
        }
        self.edits.push((old, new));
    }
}

/// The section that a block stands for.
fn section_of(st: &Statement<'_>) -> Option<Section> {
    let all = [
        Section::Options,
        Section::Disk,
        Section::Net,
        Section::Startup,
        Section::Handlers,
    ];
    let mut of = all.into_iter().filter(|s| s.keyword() == st.keyword());
    of.next().filter(|_| st.words.len() == 1)
}

/// Whether the words in front of a statement are these.
fn is(statement: &Statement<'_>, name: &str) -> bool {
    let words = statement.words.iter().map(|w| &*w.text);
    words.eq(name.split_whitespace())
}

fn find(text: &str, block: &[&str], keyword: &str, blocks_too: bool) -> Result<Found> {
    let broken = |problem: Problem| {
        Error::plain(
            ("edit", &block.join(" ")),
            ErrorKind::Syntax,
            "syntax",
            problem.message(),
            None,
        )
    };
    let tokens = syntax::tokens(text, 0).map_err(broken)?;
    let statements = syntax::statements(&tokens).map_err(broken)?;
    let (mut here, mut open, mut close) = (&statements[..], usize::MAX, text.len());
    for (depth, name) in block.iter().enumerate() {
        let inner = here.iter().find_map(|s| match &s.body {
            Body::Block(inner) if is(s, name) => Some((s, inner)),
            _ => None,
        });
        let Some((statement, inner)) = inner else {
            let last = here.last().map(|s| s.span().start as usize);
            return Ok(Found::Missing(depth, open, close, last));
        };
        open = statement.after.start as usize;
        close = statement.end as usize - 1;
        here = inner;
    }
    let wanted = |s: &&Statement<'_>| match &s.body {
        Body::None => s.keyword() == keyword,
        // `disk` names both a statement and a block.
        Body::Block(_) => blocks_too && is(s, keyword),
    };
    Ok(match here.iter().find(wanted) {
        Some(s) => Found::Statement(s.span().start as usize, s.end as usize),
        None => Found::Block(open, close, here.last().map(|s| s.span().start as usize)),
    })
}

fn file_error(operation: &'static str, path: &Path, participle: &str, e: io::Error) -> Error {
    let text = format!("{} cannot be {participle}: {e}", path.display());
    Error::io((operation, &path.display()), text, e)
}

/// Whether a shared secret is set anywhere. A text that cannot be parsed may contain one.
fn holds_secret(text: &str) -> bool {
    let Ok(tokens) = syntax::tokens(text, 0) else {
        return true;
    };
    let statements = syntax::statements(&tokens).unwrap_or_default();
    let mut left: Vec<&Statement<'_>> = statements.iter().collect();
    while let Some(s) = left.pop() {
        if s.keyword() == "shared-secret" {
            return true;
        }
        if let Body::Block(inner) = &s.body {
            left.extend(inner);
        }
    }
    false
}

fn save(path: &Path, text: &str) -> Result<()> {
    let secret = holds_secret(text);
    let mode = match fs::metadata(path) {
        Ok(meta) => meta.permissions().mode() & 0o777,
        Err(_) => 0o644,
    };
    let mode = if secret { 0o600 } else { mode };
    let mut name = path.file_name().unwrap_or_default().to_owned();
    // An include of "*.res" does not match this name.
    name.push(format!(".{}.new", std::process::id()));
    let new = path.with_file_name(name);
    let mut is_replaced = false;
    let written = (|| {
        let _ = fs::remove_file(&new);
        let mut file = fs::OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(&new)?;
        file.write_all(&encode(text))?;
        file.set_permissions(fs::Permissions::from_mode(mode))?;
        file.sync_all()?;
        fs::rename(&new, path)?;
        is_replaced = true;
        let dir = path.parent().filter(|d| !d.as_os_str().is_empty());
        fs::File::open(dir.unwrap_or(Path::new(".")))?.sync_all()
    })();
    written.map_err(|e| {
        let _ = fs::remove_file(&new);
        file_error("save", path, "written", e).after_change_if(is_replaced)
    })
}

/// A new resource file.
///
/// ```
/// use drbd_conf::{MetaDisk, ResourceFile, Section};
///
/// let file = ResourceFile::new("r0")
///     .set(Section::Net, "protocol", "C")
///     .volume(0, 0, "/dev/sdb1", MetaDisk::Internal)
///     .host("node1", "10.0.254.1:7788", Some(0))
///     .host("node2", "10.0.254.2:7788", Some(1));
/// println!("{}", file.text()?);
/// # Ok::<(), drbd_conf::Error>(())
/// ```
#[derive(Clone, Debug)]
#[must_use]
pub struct ResourceFile {
    name: String,
    settings: Vec<(Section, String, Secretive)>,
    volumes: Vec<(u32, u32, PathBuf, MetaDisk)>,
    hosts: Vec<(String, String, Option<u32>)>,
}

/// A value that is not shown in debug output.
#[derive(Clone)]
struct Secretive(String);

impl std::fmt::Debug for Secretive {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("(not shown)")
    }
}

impl ResourceFile {
    /// A resource without anything.
    pub fn new(name: impl Into<String>) -> ResourceFile {
        ResourceFile {
            name: name.into(),
            settings: Vec::new(),
            volumes: Vec::new(),
            hosts: Vec::new(),
        }
    }

    /// Sets an option for the whole resource.
    pub fn set(mut self, section: Section, name: &str, value: impl Into<String>) -> ResourceFile {
        self.settings
            .push((section, name.to_owned(), Secretive(value.into())));
        self
    }

    /// Adds a volume that is the same on every host: number, minor, disk and metadata.
    pub fn volume(
        mut self,
        number: u32,
        minor: u32,
        disk: impl Into<PathBuf>,
        meta_disk: MetaDisk,
    ) -> ResourceFile {
        self.volumes.push((number, minor, disk.into(), meta_disk));
        self
    }

    /// Adds a host: its name as `uname -n` prints it, `IPv4:PORT` or `[IPv6]:PORT`, and its node id for DRBD 9. Three
    /// or more hosts are connected as a mesh.
    pub fn host(
        mut self,
        name: impl Into<String>,
        address: impl Into<String>,
        node_id: Option<u32>,
    ) -> ResourceFile {
        self.hosts.push((name.into(), address.into(), node_id));
        self
    }

    /// Returns the text.
    ///
    /// # Errors
    /// The errors that [`Config::parse`] finds in it.
    pub fn text(&self) -> Result<String> {
        let mut t = format!("resource {} {{\n", quoted(&self.name));
        let sections = [
            Section::Options,
            Section::Net,
            Section::Disk,
            Section::Startup,
            Section::Handlers,
            Section::Proxy,
        ];
        // Writing to a String does not fail.
        for section in sections {
            let of = self.settings.iter().filter(|(s, _, _)| *s == section);
            let lines: Vec<String> = of
                .map(|(_, n, v)| format!("        {n} {};\n", value_of(n, &v.0)))
                .collect();
            if !lines.is_empty() {
                let _ = write!(
                    t,
                    "    {} {{\n{}    }}\n",
                    section.keyword(),
                    lines.concat()
                );
            }
        }
        for (number, minor, disk, meta) in &self.volumes {
            let disk = quoted(&disk.to_string_lossy());
            let meta = match meta {
                MetaDisk::Internal => "internal".to_owned(),
                MetaDisk::Flexible(path) => quoted(&path.to_string_lossy()),
                MetaDisk::Indexed(path, i) => format!("{} [{i}]", quoted(&path.to_string_lossy())),
            };
            let _ = write!(
                t,
                "    volume {number} {{\n        device /dev/drbd{minor};\n        disk {disk};\n        \
                 meta-disk {meta};\n    }}\n"
            );
        }
        for (name, address, id) in &self.hosts {
            let family = if address.starts_with('[') {
                "ipv6 "
            } else {
                ""
            };
            let id = id
                .map(|id| format!("        node-id {id};\n"))
                .unwrap_or_default();
            let name = quoted(name);
            let _ = write!(
                t,
                "    on {name} {{\n        address {family}{address};\n{id}    }}\n"
            );
        }
        if self.hosts.len() > 2 {
            let names: Vec<String> = self.hosts.iter().map(|(n, _, _)| quoted(n)).collect();
            let _ = write!(
                t,
                "    connection-mesh {{\n        hosts {};\n    }}\n",
                names.join(" ")
            );
        }
        t.push_str("}\n");
        Config::parse(&t, format!("{}.res", self.name))?;
        Ok(t)
    }

    /// Returns the resource as one of its nodes sees it, without writing a file.
    ///
    /// # Errors
    /// As [`ResourceFile::text`] and [`Resource::for_node`](crate::Resource::for_node).
    pub fn for_node(&self, node: &str) -> Result<crate::NodeView> {
        let config = Config::parse(&self.text()?, format!("{}.res", self.name))?;
        config.require(&self.name)?.for_node(node)
    }

    /// Writes the file atomically, readable only by its owner if it contains a secret.
    ///
    /// # Errors
    /// As [`ResourceFile::text`], and `Io`.
    pub fn save(&self, path: impl AsRef<Path>) -> Result<()> {
        save(path.as_ref(), &self.text()?)
    }
}
