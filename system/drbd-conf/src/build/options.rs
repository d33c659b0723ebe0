//! Options: names, values, and their old forms.

use super::Builder;
use super::words::{Checked, Seen, Words, after, bad_value, unknown};
use crate::error::Problem;
use crate::lint;
use crate::quote;
use crate::schema::{self, Kind as OptionKind, Readers, Section, Unit};
use crate::settings::{After, Sections, Setting, Value};
use crate::syntax::{Kind, Statement};

impl Builder {
    /// Handles a section that both a resource and `common` can have; `None` if
    /// it is not one.
    pub(super) fn section(
        &mut self,
        st: &Statement<'_>,
        sections: &mut Sections,
        seen: &mut Seen,
    ) -> Option<Checked<()>> {
        let section = match st.keyword() {
            "options" => Section::Options,
            "disk" if st.words.len() == 1 => Section::Disk,
            "net" => Section::Net,
            "startup" => Section::Startup,
            "handlers" => Section::Handlers,
            "proxy" => Section::Proxy,
            "syncer" => return Some(self.syncer(st, sections, seen)),
            "protocol" => return Some(self.protocol(st, sections, seen)),
            _ => return None,
        };
        Some((|| {
            let block = Words::of(st).block()?;
            let what = if section == Section::Disk {
                "disk {}"
            } else {
                section.keyword()
            };
            seen.once(what, st.span())?;
            self.settings(section, block, sections);
            Ok(())
        })())
    }

    /// Before 8.4, `protocol C;` was written in the resource itself.
    pub(super) fn protocol(
        &mut self,
        st: &Statement<'_>,
        sections: &mut Sections,
        seen: &mut Seen,
    ) -> Checked<()> {
        seen.once("protocol", st.span())?;
        if let Some(setting) = self.setting(Section::Net, st)? {
            let before = sections.net.get(setting.name);
            if before.is_some_and(|s| s.value != setting.value) {
                self.warnings.push(ambiguous(&setting));
            }
            sections.net.push(setting);
        }
        Ok(())
    }

    pub(super) fn syncer(
        &mut self,
        st: &Statement<'_>,
        sections: &mut Sections,
        seen: &mut Seen,
    ) -> Checked<()> {
        let block = Words::of(st).block()?;
        seen.once("syncer", st.span())?;
        let mut now = Vec::new();
        for st in block {
            let resolved = schema::find_syncer(st.keyword())
                .ok_or_else(|| unknown(st, "an option of the old syncer section"));
            let Some(resolved) = self.check(resolved) else {
                continue;
            };
            self.option_readers(st, resolved);
            let result = self.value(resolved, st);
            let Some(setting) = self.check(result) else {
                continue;
            };
            let section = setting.section;
            now.push(format!(
                "{} {{ {} {}; }}",
                section.keyword(),
                setting.name,
                setting.raw()
            ));
            sections.get_mut(section).push(setting);
        }
        let text = "\"syncer\" is a section of DRBD before 8.4; the tools of DRBD 9 refuse it";
        let problem = Problem::warning(st.span(), "syncer", text);
        self.warnings.push(if now.is_empty() {
            problem.remedy("remove the section")
        } else {
            problem.remedy(format!("write {} instead", now.join(" ")))
        });
        Ok(())
    }

    /// Reads a section into `sections`, continuing after errors.
    pub(super) fn settings(
        &mut self,
        section: Section,
        block: &[Statement<'_>],
        sections: &mut Sections,
    ) {
        if !block.is_empty() {
            sections.get_mut(section).list(block.len());
        }
        for st in block {
            let result = match (section, st.keyword()) {
                (Section::Startup, "become-primary-on") => {
                    sections.become_primary_on = Vec::new();
                    sections.become_primary_at = Some(st.span());
                    let mut w = Words::of(st);
                    loop {
                        match w.expect("a host name") {
                            Ok(name) => {
                                self.name_readers(name);
                                sections.become_primary_on.push(name.text.to_string());
                            }
                            Err(problem) => break Err(problem),
                        }
                        if w.peek().is_none() {
                            break w.end();
                        }
                    }
                    .inspect(|()| self.warnings.push(lint::become_primary_on(st.span())))
                }
                (Section::Startup, "stacked-timeouts") => {
                    sections.stacked_timeouts = true;
                    Words::of(st).end()
                }
                (Section::Proxy, "plugin") => plugin(st).map(|lines| {
                    sections.proxy_plugins = lines;
                }),
                (Section::Net, "discard-my-data" | "tentative") => {
                    let text = format!(
                        "\"{}\" is not a setting but a wish at connect",
                        st.keyword()
                    );
                    Err(Problem::error(st.span(), "not-a-setting", text))
                }
                _ => self
                    .setting(section, st)
                    .map(|s| sections.get_mut(section).extend(s)),
            };
            self.check(result);
        }
        let settings = sections.get_mut(section).all();
        for (i, s) in settings.iter().enumerate() {
            let mut before = settings[..i]
                .iter()
                .filter(|t| t.name == s.name && t.span.file == s.span.file);
            let Some(first) = before.next() else {
                continue;
            };
            let differ = first.value != s.value || before.any(|t| t.value != s.value);
            // drbdadm of 9 compares only in these sections.
            let problem = if differ && matches!(section, Section::Disk | Section::Net) {
                ambiguous(s)
            } else if s.name == "protocol" {
                continue;
            } else {
                let text = format!("\"{}\" is set more than once; the last one counts", s.name);
                Problem::warning(s.span, "duplicate-option", text)
            };
            self.warnings.push(problem);
        }
    }

    /// One option. `None` if it is accepted but no longer has a meaning.
    pub(super) fn setting(
        &mut self,
        section: Section,
        st: &Statement<'_>,
    ) -> Checked<Option<Setting>> {
        let name = st.keyword();
        let Some(resolved) = schema::find(section, name) else {
            let text = format!("unknown option \"{name}\" in {}", section.keyword());
            let problem = Problem::error(st.span(), "unknown-option", text);
            return Err(match schema::similar(section, name) {
                Some(like) => problem.remedy(format!("\"{like}\" is similar")),
                None => problem,
            });
        };
        self.option_readers(st, resolved);
        if matches!(resolved.spec.kind, OptionKind::Ignored) {
            let text = format!("\"{name}\" has no meaning any more and is ignored");
            self.warnings
                .push(Problem::warning(st.span(), "deprecated-option", text).remedy("remove it"));
            return Ok(None);
        }
        if resolved.renamed {
            let new = resolved.spec.name;
            let now = if resolved.negated {
                format!("{new} no")
            } else {
                new.to_owned()
            };
            let text = format!("\"{name}\" is an old name");
            self.warnings.push(
                Problem::warning(st.span(), "deprecated-option", text)
                    .remedy(format!("write \"{now}\" instead")),
            );
        }
        self.value(resolved, st).map(Some)
    }

    /// Records an option that not every drbdadm reads.
    fn option_readers(&mut self, st: &Statement<'_>, resolved: schema::Resolved) {
        let (name, spec) = (st.keyword(), resolved.spec);
        let (here, there) = match spec.section {
            Section::Disk => ("disk", "net"),
            _ => ("net", "disk"),
        };
        let instead = match () {
            // Both releases have it, but in different sections.
            () if spec.name == "fencing" => Some(format!("write it into the {there} section")),
            () if resolved.readers != spec.readers => Some(format!("write \"{}\"", spec.name)),
            () => None,
        };
        let what = || match spec.name {
            "fencing" => format!("\"fencing\" in the {here} section"),
            _ => format!("the option \"{name}\""),
        };
        self.readers(st.span(), resolved.readers, instead, what);
        let Some(value) = st.words.get(1) else { return };
        let text = &*value.text;
        let quotes = match (spec.kind, value.kind) {
            (OptionKind::Flag, Kind::Quoted) => Some("without quotes"),
            (OptionKind::Flag, _) | (_, Kind::Quoted) => None,
            _ if quote::value_of(spec.name, text) != text => Some("in quotes"),
            _ => None,
        };
        if let Some(quotes) = quotes {
            let what = || format!("the value of \"{name}\" as it is written");
            let instead = Some(format!("write it {quotes}"));
            self.readers(value.span, Readers::V9, instead, what);
        }
    }

    /// Reads and checks the value of an option.
    pub(super) fn value(
        &mut self,
        resolved: schema::Resolved,
        st: &Statement<'_>,
    ) -> Checked<Setting> {
        let spec = resolved.spec;
        let mut w = Words::of(st);
        let done = |value: Value, written: &str| Setting {
            section: spec.section,
            name: spec.name,
            value,
            written: written.as_bytes().into(),
            span: st.span(),
        };
        if resolved.negated {
            w.end()?;
            return Ok(done(Value::Flag(false), ""));
        }
        if matches!(spec.kind, OptionKind::Flag) && w.peek().is_none() {
            w.end()?;
            return Ok(done(Value::Flag(true), ""));
        }
        let token = match spec.kind {
            OptionKind::Flag => w.expect("\"yes\", \"no\" or \";\"")?,
            _ => w.value_of(spec.name)?,
        };
        let text = &*token.text;
        let value = match spec.kind {
            OptionKind::Flag | OptionKind::Ignored => match text {
                "yes" => Value::Flag(true),
                "no" => Value::Flag(false),
                _ => return Err(bad_value(token, "bad-value", "\"yes\", \"no\" or \";\"")),
            },
            OptionKind::Number { min, max, unit } => {
                let Some(value) = schema::parse_number(text, unit) else {
                    let what = format!("a number for {}", spec.name);
                    return Err(bad_value(token, "bad-value", &what));
                };
                if !(min..=max).contains(&value) {
                    let unit = match unit {
                        Unit::Sectors => " sectors",
                        Unit::Kib => " KiB",
                        _ => "",
                    };
                    let text = format!(
                        "{} {text} is out of range; {min} to {max}{unit} are possible",
                        spec.name
                    );
                    return Err(Problem::error(token.span, "out-of-range", text));
                }
                if let Some((nearest, readers)) = schema::narrower(spec, value) {
                    let instead = Some(format!("{} {nearest};", spec.name));
                    let what = || format!("\"{} {text}\"", spec.name);
                    self.readers(token.span, readers, instead, what);
                }
                Value::Number { value, unit }
            }
            OptionKind::Words(_) if schema::discarded_node(spec.name, text).is_some() => {
                let instead = Some("after-sb-0pri disconnect;".to_owned());
                self.readers(token.span, Readers::V84, instead, || format!("\"{text}\""));
                Value::Text(text.into())
            }
            OptionKind::Words(words) => {
                let is = |word: &&&str| match spec.name {
                    "protocol" => word.eq_ignore_ascii_case(text),
                    _ => **word == text,
                };
                let Some(word) = words.iter().find(is) else {
                    let what = format!("one of {}", words.join(", "));
                    return Err(bad_value(token, "bad-value", &what));
                };
                Value::Word(word)
            }
            OptionKind::NumberOrWord(words) => {
                let word = words.iter().find(|w| **w == text);
                match (schema::parse_number(text, Unit::One), word) {
                    (Some(value @ 1..=32), _) => Value::Number {
                        value,
                        unit: Unit::One,
                    },
                    (_, Some(word)) => Value::Word(word),
                    _ => {
                        let words = words.join(", ");
                        let what = format!("a number from 1 to 32 or one of {words}");
                        return Err(bad_value(token, "bad-value", &what));
                    }
                }
            }
            OptionKind::Text(max) => {
                if text.len() > max {
                    let text =
                        format!("{} has {} bytes; {max} are possible", spec.name, text.len());
                    return Err(Problem::error(token.span, "out-of-range", text));
                }
                Value::Text(text.into())
            }
            OptionKind::Device => {
                let after = after(token)?;
                self.refers |= matches!(after, After::Volume { .. });
                Value::After(after)
            }
        };
        w.end()?;
        let written = match value {
            Value::Number { .. } | Value::After(_) => text,
            _ => "",
        };
        Ok(done(value, written))
    }
}

/// Warns about an option with two values in one section.
fn ambiguous(s: &Setting) -> Problem {
    let text = format!(
        "\"{}\" is set to different values; the last one counts, and DRBD 9 refuses that",
        s.name
    );
    Problem::warning(s.span, "ambiguous-option", text).remedy("set it once")
}

/// `plugin { WORD…; … }`: the lines are passed to the proxy unchanged.
fn plugin(st: &Statement<'_>) -> Checked<Vec<String>> {
    let line = |st: &Statement<'_>| {
        let words: Vec<&str> = st.words.iter().map(|w| &*w.text).collect();
        Words {
            statement: st,
            at: words.len(),
        }
        .end()?;
        Ok(words.join(" "))
    };
    Words::of(st).block()?.iter().map(line).collect()
}
