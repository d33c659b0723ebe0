//! Parses a scenario file. Every mistake is found before a node boots.

use std::fmt;
use std::str::FromStr;

use serde_json::Value;
use testkit::BOTH;

use super::shape::THREE;
use super::{Action, Expected, Fault, Invocation, Place, Script, Shape, Step};

/// A mistake in a scenario file.
#[derive(Debug, PartialEq, Eq)]
pub struct ParseError {
    /// The number of the line, from 1.
    pub line: usize,
    /// What is wrong, and what is accepted.
    pub message: String,
}

impl fmt::Display for ParseError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.line, self.message)
    }
}

impl std::error::Error for ParseError {}

pub(super) type Parsed<T = ()> = Result<T, String>;

/// Splits off the first word.
pub(super) fn keyword(text: &str) -> (&str, &str) {
    let (word, rest) = text.split_once(char::is_whitespace).unwrap_or((text, ""));
    (word, rest.trim_start())
}

fn words(text: &str) -> impl Iterator<Item = String> {
    text.split_whitespace().map(str::to_owned)
}

fn is_size(word: &str) -> bool {
    let number = word.strip_suffix(['M', 'G']);
    number.is_some_and(|number| number.parse::<u16>().is_ok_and(|number| number > 0))
}

impl FromStr for Script {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        Self::parse(text, None)
    }
}

impl Script {
    /// Parses a file for one cluster, whichever the file names.
    pub fn parse_for(text: &str, shape: Shape) -> Result<Self, ParseError> {
        Self::parse(text, Some(shape))
    }

    fn parse(text: &str, shape: Option<Shape>) -> Result<Self, ParseError> {
        let mut script = Script {
            shapes: Vec::from_iter(shape),
            ..Script::default()
        };
        for (line, text) in (1..).zip(text.trim_start_matches('\u{feff}').lines()) {
            (script.add(line, text.trim_end())).map_err(|message| ParseError { line, message })?;
            if let Some(shape) = shape {
                script.shapes = vec![shape];
            }
        }
        let runs = |step: &Step| !matches!(step.action, Action::Fault(_));
        if !script.steps.iter().any(runs) {
            let message = "the file has no command, such as `node1$ failover status`".into();
            let line = text.lines().count().max(1);
            return Err(ParseError { line, message });
        }
        if script.has_client && !script.has_verdict() {
            let message =
                "the file has a client, so it needs `verdict kept` or `verdict lost`".into();
            let line = text.lines().count();
            return Err(ParseError { line, message });
        }
        Ok(script)
    }

    fn add(&mut self, line: usize, text: &str) -> Parsed {
        if text.is_empty() || text.trim_start().starts_with('#') {
            return Ok(());
        }
        if text.starts_with([' ', '\t', '>']) {
            return self.extend_command(text);
        }
        let (word, rest) = keyword(text);
        let words = Vec::from_iter(rest.split_whitespace());
        let action = match (word, &words[..]) {
            ("cluster" | "spare-disks" | "packages", _) => return self.set(word, &words),
            _ if self.shapes.is_empty() => {
                return Err("a line such as `cluster manual` must come first".into());
            }
            ("checked", _) => return self.set_layout(&words),
            ("client", _) => return self.set_client(&words),
            ("replace", _) => return self.add_replacement(rest),
            ("await", _) => self.awaited(&words)?,
            ("writes" | "verdict", _) => self.client_step(word, &words)?,
            (prompt, [_, ..]) if prompt.ends_with('$') => Action::Run(Invocation {
                nodes: match prompt.trim_end_matches('$') {
                    "both" => BOTH.into(),
                    node => vec![self.node(node)?],
                },
                script: rest.to_owned(),
                expected: Expected::default(),
            }),
            (prompt, [_, ..]) if prompt.ends_with('?') => self.attempt(prompt, rest)?,
            ("check", _) => self.trial(&words)?,
            _ => Action::Fault(self.fault(text)?),
        };
        let text = text.to_owned();
        self.steps.push(Step { line, text, action });
        Ok(())
    }

    /// Adds the steps in `text`, and returns them.
    pub(crate) fn append(&mut self, text: &str) -> Parsed<&[Step]> {
        let known = self.steps.len();
        text.lines().try_for_each(|line| self.add(0, line))?;
        Ok(&self.steps[known..])
    }

    pub(super) fn fault(&self, text: &str) -> Parsed<Fault> {
        let checked = self.checked.is_some();
        let starts_services = checked || self.shapes == [Shape::Default];
        Ok(match text.split_whitespace().collect::<Vec<_>>()[..] {
            ["fault", ..] => self.named_fault(keyword(text).1)?,
            ["repair"] => Fault::Repair,
            ["kill", node] => Fault::Kill(self.place(node)?),
            ["boot", node] => Fault::Boot(self.place(node)?),
            ["hang", node] => Fault::Hang(self.place(node)?),
            ["resume", node] => Fault::Resume(self.place(node)?),
            ["cut", one, other] if one != other => Fault::Cut(self.place(one)?, self.place(other)?),
            ["heal"] => Fault::Heal,
            ["reboot", node] if starts_services => Fault::Reboot(self.place(node)?),
            ["damage", node, text] if checked => Fault::Damage(self.place(node)?, text.into()),
            ["clock", node, ahead] if checked => {
                let ahead =
                    (ahead.parse()).map_err(|_| format!("`{ahead}` is no number of seconds"));
                Fault::Clock(self.place(node)?, ahead?)
            }
            _ => {
                return Err(format!(
                    "`{text}` is none of: NODE$ COMMAND, kill NODE, boot NODE, hang NODE, resume NODE, cut NODE NODE, heal, \
                     fault NAME, repair, await STATE, writes NODE, verdict; on `default` also: reboot NODE; \
                     after `checked` also: NODE? COMMAND, reboot NODE, clock NODE SECONDS, damage NODE TEXT, check. \
                     Indent an expectation"
                ));
            }
        })
    }

    pub(super) fn place(&self, name: &str) -> Parsed<Place> {
        match name.split_once('.').filter(|_| self.checked.is_some()) {
            Some((store, "active")) => Ok(Place::Active(Self::store(store)?)),
            Some((store, "standby")) => Ok(Place::Standby(Self::store(store)?)),
            _ => self.node(name).map(Place::Node),
        }
    }

    fn set(&mut self, setting: &str, words: &[&str]) -> Parsed {
        if !self.steps.is_empty() || words.is_empty() {
            return Err(format!(
                "`{setting}` needs a value, and must come before the first step"
            ));
        }
        for word in words {
            match setting {
                "cluster" => self.shapes.push(word.parse()?),
                "spare-disks" if is_size(word) => self.spare_disks.push((*word).to_owned()),
                "spare-disks" => return Err(format!("`{word}` is no size, such as 16M or 1G")),
                _ => self.packages.push((*word).to_owned()),
            }
        }
        Ok(())
    }

    /// A node that each of the clusters has.
    pub(super) fn node(&self, name: &str) -> Parsed<&'static str> {
        let fewest = self.shapes.iter().map(|shape| {
            if self.has_client {
                &THREE
            } else {
                shape.nodes()
            }
        });
        let nodes = fewest.min_by_key(|nodes| nodes.len()).unwrap_or(&BOTH);
        let found = nodes.iter().copied().find(|node| *node == name);
        found.ok_or_else(|| format!("no node `{name}`; the cluster has {}", nodes.join(", ")))
    }

    fn extend_command(&mut self, text: &str) -> Parsed {
        if (self.steps.last()).is_some_and(|step| matches!(step.action, Action::Attempt(_))) {
            return self.extend_attempt(text);
        }
        let Some(Step {
            text: written,
            action: Action::Run(command),
            ..
        }) = self.steps.last_mut()
        else {
            return Err("a line that is indented or begins with `>` must follow a command".into());
        };
        match text.strip_prefix('>') {
            Some(_) if command.expected != Expected::default() => {
                return Err("the command cannot continue after its expectations".into());
            }
            Some(more) => (command.script).extend(["\n", more.strip_prefix(' ').unwrap_or(more)]),
            None => command.expected.add(text.trim_start())?,
        }
        let indent = if text.starts_with('>') { "\n" } else { "\n  " };
        written.extend([indent, text.trim_start()]);
        Ok(())
    }
}

impl Expected {
    fn add(&mut self, text: &str) -> Parsed {
        match keyword(text) {
            ("eventually", "") => self.eventually = true,
            ("prints", line) => self.prints.push(line.to_owned()),
            ("lacks", text) if text.contains(" # ") => {
                return Err("a comment needs a line of its own".into());
            }
            ("contains", text) if !text.is_empty() => self.contains.push(text.to_owned()),
            ("lacks", text) if !text.is_empty() => self.lacks.push(text.to_owned()),
            ("exit", statuses) if !statuses.is_empty() => {
                for status in statuses.split_whitespace() {
                    let parsed = status.parse::<u8>();
                    let parsed =
                        parsed.map_err(|_| format!("`{status}` is no exit status (0 to 255)"))?;
                    self.exit.push(parsed.into());
                }
            }
            ("codes", codes) if !codes.is_empty() => {
                let listed = codes.strip_suffix(" ...");
                self.more_codes |= listed.is_some();
                let all = self.codes.get_or_insert_default();
                all.extend(words(listed.unwrap_or(codes)));
                all.sort();
                all.dedup();
            }
            ("warnings", codes) if !codes.is_empty() => self.warnings.extend(words(codes)),
            ("steps", names) if !names.is_empty() => self.steps.extend(words(names)),
            ("no-steps", names) => self.no_steps.get_or_insert_default().extend(words(names)),
            ("field", field) if field.starts_with('/') => {
                let (pointer, value) = keyword(field);
                let value: Value = serde_json::from_str(value).map_err(|_| {
                    format!("`{value}` is no JSON value; a string needs double quotes")
                })?;
                self.fields.push((pointer.to_owned(), value));
            }
            _ => {
                return Err(format!(
                    "`{text}` is none of: exit STATUS, prints LINE, contains TEXT, lacks TEXT, codes CODE, \
                     warnings CODE, steps NAME, no-steps, field /POINTER VALUE, eventually. Continue a command with `>`"
                ));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = "# Why.\ncluster manual etcd\nspare-disks 16M\n\nboth$ cat <<END\n>  a # b\n> END\n  exit 3 4\n  \
                        codes b a\n  field /x \"y\"\ncut node1 node2\n";

    #[test]
    fn a_script_parses_to_the_same_steps_with_bom_crlf_tabs_or_trailing_spaces() {
        let script: Script = FILE.parse().unwrap();
        assert_eq!(script.shapes, [Shape::Manual, Shape::Etcd]);
        assert_eq!(script.spare_disks, ["16M"]);
        let command = Invocation {
            nodes: BOTH.into(),
            script: "cat <<END\n a # b\nEND".into(),
            expected: Expected {
                exit: vec![3, 4],
                codes: Some(vec!["a".into(), "b".into()]),
                fields: vec![("/x".into(), "y".into())],
                ..Expected::default()
            },
        };
        let steps = script.steps.iter().map(|step| (step.line, &step.action));
        assert_eq!(
            Vec::from_iter(steps),
            [
                (5, &Action::Run(command)),
                (
                    11,
                    &Action::Fault(Fault::Cut(Place::Node("node1"), Place::Node("node2")))
                )
            ]
        );
        let windows = format!(
            "\u{feff}{}",
            FILE.replace('\n', " \r\n").replace("\n  ", "\n\t")
        );
        assert_eq!(windows.parse::<Script>().unwrap(), script);
    }

    #[test]
    fn a_mistake_in_a_script_is_reported_with_its_line_number() {
        for (text, line, names) in [
            ("node1$ true", 1, "cluster manual"),
            ("cluster manuel", 1, "manuel"),
            ("cluster manual\nkill node1", 2, "no command"),
            ("cluster manual etcd\nnode3$ true", 2, "node3"),
            ("cluster manual\nnode1# true", 2, "NODE$"),
            ("cluster manual\nnode1$ true\nexit 3", 3, "Indent"),
            ("cluster manual\nnode1$ true\n  exits 3", 3, "exits"),
            ("cluster manual\nnode1$ true\n  exit x", 3, "`x`"),
            ("cluster manual\nnode1$ true\n  lacks", 3, "lacks"),
            ("cluster manual\nnode1$ true\n  field /a b", 3, "quotes"),
            (
                "cluster manual\nnode1$ true\n  exit 1\n> more",
                4,
                "continue",
            ),
            ("cluster manual\nnode1$ true\npackages acl", 3, "packages"),
            ("cluster manual\nspare-disks 16Q", 2, "16Q"),
            ("cluster manual\nnode1$ true\n  lacks x # why", 3, "comment"),
            ("cluster manual\nheal\n  exit 1", 3, "follow a command"),
            ("cluster manual\nfault hung-dsik node1 0", 2, "hung-disk"),
            ("cluster manual\nfault hung-disk node1 1", 2, "spare-disks"),
            ("cluster manual\nfault crash node3", 2, "node3"),
            ("cluster manual\nreboot node1", 2, "default"),
            ("cluster manual\nawait peace", 2, "in-sync"),
            ("cluster manual\nwrites node1", 2, "client"),
            ("cluster manual\nclient\nwrites node1", 3, "verdict"),
            ("cluster manual\nreplace placement absent => x", 2, "absent"),
            ("cluster default\nreplace placement r0 => r1", 2, "default"),
            ("cluster manual\nnode1? true", 2, "checked"),
            ("cluster manual\nkill r0.active", 2, "r0.active"),
            ("cluster blank\nchecked created r0", 2, "blank"),
            ("cluster quorum\nchecked created r0", 2, "adopted"),
            ("cluster etcd\nchecked created r1", 2, "r0 r1"),
            ("cluster etcd\nchecked created r0\nr7? true", 3, "r7"),
            ("cluster etcd\nchecked created r0\ncheck it", 3, "advice"),
            (
                "cluster etcd\nchecked created r0\nr0? x\n  exit 1",
                4,
                "repair",
            ),
            (
                "cluster etcd\nchecked created r0\nnode1? x\n  at 1 signal FOO",
                4,
                "FOO",
            ),
        ] {
            let error = text.parse::<Script>().unwrap_err();
            assert!(
                error.line == line && error.message.contains(names),
                "{text}: {error}"
            );
        }
    }
}
