//! Options as they are set, with checked values.

use std::fmt;
use std::sync::Arc;

use smallvec::SmallVec;

use crate::schema::{self, Readers, Section, Unit};
use crate::source::Span;

/// The settings of one section, in the order in which they were found.
///
/// Inherited lists are shared, so cloning is cheap.
#[derive(Clone, Debug, Default)]
pub struct Settings(Option<Arc<Vec<Setting>>>);

impl Settings {
    /// All settings, including those that a later one with the same name
    /// overrides.
    pub(crate) fn all(&self) -> &[Setting] {
        self.0.as_ref().map_or(&[], |all| &all[..])
    }

    pub(crate) fn push(&mut self, setting: Setting) {
        self.list(1).push(setting);
    }

    /// The list itself, with room for the expected number of settings.
    pub(crate) fn list(&mut self, room: usize) -> &mut Vec<Setting> {
        let list = Arc::make_mut(self.0.get_or_insert_default());
        if list.is_empty() {
            list.reserve_exact(room);
        }
        list
    }

    pub(crate) fn extend(&mut self, settings: impl IntoIterator<Item = Setting>) {
        settings.into_iter().for_each(|s| self.push(s));
    }

    /// Changes settings in place.
    pub(crate) fn change(&mut self) -> &mut [Setting] {
        match &mut self.0 {
            Some(all) => Arc::make_mut(all).as_mut_slice(),
            None => &mut [],
        }
    }

    /// Returns the setting of this name. If the name is set more than once, the last one counts.
    pub fn get(&self, name: &str) -> Option<&Setting> {
        self.all().iter().rev().find(|s| s.name == name)
    }

    /// Tells whether a flag is set to `yes`; `None` if it is not set.
    pub fn flag(&self, name: &str) -> Option<bool> {
        match self.get(name)?.value {
            Value::Flag(b) => Some(b),
            _ => None,
        }
    }

    /// Returns a number in the unit of its option.
    pub fn number(&self, name: &str) -> Option<u64> {
        match self.get(name)?.value {
            Value::Number { value, .. } => Some(value),
            _ => None,
        }
    }

    /// Returns a word or text.
    pub fn text(&self, name: &str) -> Option<&str> {
        match &self.get(name)?.value {
            Value::Word(word) => Some(word),
            Value::Text(text) => Some(text),
            _ => None,
        }
    }

    /// Iterates over the settings: for each name, the value that counts.
    pub fn iter(&self) -> impl Iterator<Item = &Setting> {
        let all = self.all();
        all.iter()
            .enumerate()
            .filter(|(i, s)| !all[i + 1..].iter().any(|t| t.name == s.name))
            .map(|(_, s)| s)
    }

    /// Leaves out some.
    pub(crate) fn retain(&mut self, mut keep: impl FnMut(&Setting) -> bool) {
        // An unchanged list stays shared.
        let kept: Vec<bool> = self.all().iter().map(&mut keep).collect();
        if kept.contains(&false) {
            let mut kept = kept.into_iter();
            self.list(0).retain(|_| kept.next().unwrap_or(true));
        }
    }

    /// Tells whether both have the same settings with the same values, wherever
    /// they are written.
    #[must_use]
    pub fn same(&self, other: &Settings) -> bool {
        let all_in = |a: &Settings, b: &Settings| {
            a.iter()
                .all(|s| b.get(s.name).is_some_and(|t| t.value == s.value))
        };
        all_in(self, other) && all_in(other, self)
    }

    /// Tells whether nothing is set.
    pub fn is_empty(&self) -> bool {
        self.all().is_empty()
    }

    /// Sets the `net` options `ping-int` (seconds) and `ping-timeout` (tenths), each unless it is
    /// set already. Their location is the start of the main file.
    pub fn default_pings(&mut self, interval: u32, timeout: u32) {
        for (name, value) in [("ping-int", interval), ("ping-timeout", timeout)] {
            if self.get(name).is_none() {
                self.push(Setting {
                    section: Section::Net,
                    name,
                    value: Value::Number {
                        value: value.into(),
                        unit: Unit::One,
                    },
                    written: value.to_string().bytes().collect(),
                    span: Span {
                        file: 0,
                        start: 0,
                        end: 0,
                    },
                });
            }
        }
    }

    /// Adds the settings of `from` that are not set here.
    pub(crate) fn inherit(&mut self, from: &Settings) {
        if self.is_empty() {
            self.0.clone_from(&from.0);
            return;
        }
        for s in from.iter() {
            if self.get(s.name).is_none() {
                self.push(s.clone());
            }
        }
    }
}

/// An option with its value.
#[derive(Clone)]
#[non_exhaustive]
pub struct Setting {
    /// The section it belongs to.
    pub section: Section,
    /// Its current name, also if the file uses an old one.
    pub name: &'static str,
    /// Its value.
    pub value: Value,
    /// The value as written in the file, if `value` does not contain it.
    pub(crate) written: Written,
    pub(crate) span: Span,
}

impl Setting {
    /// Tells which versions accept it with this value.
    pub(crate) fn readers(&self) -> Readers {
        let Some(found) = schema::find(self.section, self.name) else {
            return Readers::ALL;
        };
        match self.value {
            Value::Number { value, .. } => schema::narrower(found.spec, value)
                .map_or(found.spec.readers, |(_, readers)| readers),
            _ => found.spec.readers,
        }
    }

    /// Tells whether the value must not be shown.
    pub fn is_secret(&self) -> bool {
        self.name == "shared-secret"
    }

    /// Returns the value as written in drbd.conf.
    pub fn raw(&self) -> &str {
        match &self.value {
            Value::Flag(true) => "yes",
            Value::Flag(false) => "no",
            Value::Word(word) => word,
            Value::Text(text) => text,
            // It was made from a `str`.
            Value::Number { .. } | Value::After(_) => {
                std::str::from_utf8(&self.written).unwrap_or_default()
            }
        }
    }
}

/// A text that is usually a short number and then needs no allocation.
pub(crate) type Written = SmallVec<u8, 16>;

/// A value of an option, checked.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Value {
    /// `yes` or `no`.
    Flag(bool),
    /// A number in the unit of the option.
    Number {
        /// The number.
        value: u64,
        /// What it counts.
        unit: Unit,
    },
    /// One of the words the option takes.
    Word(&'static str),
    /// Any text.
    Text(Box<str>),
    /// `resync-after`: nothing (`-1`), a minor, or a resource with an optional volume.
    After(After),
}

/// What `resync-after` names.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum After {
    /// Nothing: resync at once.
    Nothing,
    /// A minor number.
    Minor(u32),
    /// A volume of a resource; without a number, its only one.
    Volume {
        /// The resource.
        resource: Box<str>,
        /// The volume.
        volume: Option<u32>,
    },
}

/// The sections a resource, or `common`, has.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Sections {
    /// `options`.
    pub options: Settings,
    /// `disk`.
    pub disk: Settings,
    /// `net`.
    pub net: Settings,
    /// `startup`.
    pub startup: Settings,
    /// `handlers`.
    pub handlers: Settings,
    /// `proxy`.
    pub proxy: Settings,
    /// `proxy { plugin { } }`: its lines.
    pub proxy_plugins: Vec<String>,
    /// `startup { become-primary-on }`: host names, or `both`.
    pub become_primary_on: Vec<String>,
    /// `startup { stacked-timeouts }`.
    pub stacked_timeouts: bool,
    pub(crate) become_primary_at: Option<Span>,
}

impl Sections {
    pub(crate) fn get_mut(&mut self, section: Section) -> &mut Settings {
        match section {
            Section::Options => &mut self.options,
            Section::Disk => &mut self.disk,
            Section::Net => &mut self.net,
            Section::Startup => &mut self.startup,
            Section::Handlers => &mut self.handlers,
            Section::Proxy => &mut self.proxy,
        }
    }
}

impl fmt::Debug for Setting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}

impl fmt::Display for Setting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let value = if self.is_secret() {
            "(not shown)"
        } else {
            self.raw()
        };
        write!(f, "{} {}", self.name, value)
    }
}

impl fmt::Debug for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Value::Flag(b) => write!(f, "Flag({b})"),
            Value::Number { value, unit } => write!(f, "Number({value} {unit:?})"),
            Value::Word(w) => write!(f, "Word({w})"),
            // Secrets are texts too, and are not distinguished here, so no text
            // is shown.
            Value::Text(_) => f.write_str("Text(…)"),
            Value::After(a) => write!(f, "{a:?}"),
        }
    }
}
