//! Draws the next steps, as the text of a scenario file.

use fastrand::Rng;
use testkit::BOTH;

use super::world::{Guest, World};
use super::{commands, faults, workloads};
use crate::checks::command::Id;

/// How often something is drawn, and what draws it. That returns `None` if the cluster lacks what it needs.
pub(super) type Table<T> = &'static [(u32, fn(&mut Draw<'_>) -> Option<T>)];

/// A command of the product, with the prompt that suits it.
pub(super) struct Command {
    pub(super) prompt: String,
    pub(super) text: String,
}

pub(super) struct Generator {
    rng: Rng,
    numbers: u32,
    focus: Option<Id>,
    knows_of_a_fault: bool,
}

/// The choices for one draw.
pub(super) struct Draw<'a> {
    pub(super) rng: &'a mut Rng,
    pub(super) world: &'a World,
    /// A number that no earlier draw has had, for names.
    pub(super) n: u32,
    pub(super) store: String,
    guest: Option<&'a Guest>,
}

impl Generator {
    pub(super) fn new(rng: Rng) -> Self {
        Generator {
            rng,
            numbers: 0,
            focus: None,
            knows_of_a_fault: false,
        }
    }

    pub(super) fn next(&mut self, world: &World) -> String {
        // Faults hide in combinations, so many operations in a row concern the same container.
        let placed = Vec::from_iter(world.guests.iter().filter(|it| it.placed));
        let focused = placed.iter().find(|it| Some(&it.id) == self.focus.as_ref());
        let guest = focused
            .filter(|it| self.rng.u8(..if it.subvolume { 12 } else { 3 }) > 0)
            .or_else(|| self.rng.choice(&placed))
            .copied();
        self.focus = guest.map(|it| it.id.clone());
        self.numbers += 1;
        let store = guest
            .filter(|_| self.rng.u8(..8) > 0)
            .map(|it| &it.id.store);
        let store = store
            .unwrap_or_else(|| &world.stores[self.rng.usize(..world.stores.len())])
            .clone();
        let guest = guest.filter(|it| it.id.store == store);
        let mut draw = Draw {
            rng: &mut self.rng,
            world,
            n: self.numbers,
            store,
            guest,
        };
        if world.needs_repair && draw.chance(if world.silent.is_empty() { 14 } else { 25 }) {
            return "check advice".into();
        }
        // A fault that the status overlooks is the best time to trust it.
        let is_new = !std::mem::replace(&mut self.knows_of_a_fault, world.needs_repair);
        let steps = if world.needs_repair
            && world.silent.is_empty()
            && draw.chance(if is_new { 60 } else { 8 })
        {
            draw.from(faults::TRIALS)
        } else if !world.silent.is_empty() && draw.chance(50) {
            draw.from(faults::REACTIONS)
        } else if !world.needs_repair
            && placed.iter().filter(|it| it.subvolume).count() < 2
            && draw.chance(50)
        {
            workloads::new_container(&mut draw)
        } else {
            None
        };
        (steps.or_else(|| draw.from(MOVES))).unwrap_or_else(|| "check advice".into())
    }
}

const MOVES: Table<String> = &[
    (52, |d| {
        let command = d.from(commands::SINGLE)?;
        Some(d.vary(command))
    }),
    (6, |d| d.from(commands::PROCEDURES)),
    (30, |d| d.from(workloads::ALL)),
    (5, |d| d.from(workloads::EDITS)),
    (4, |d| d.from(faults::ALL)),
    (2, |d| d.from(faults::TRIALS)),
];

impl<'a> Draw<'a> {
    /// Draws from a table. Returns `None` if the cluster seems to allow none of its entries.
    pub(super) fn from<T>(&mut self, table: Table<T>) -> Option<T> {
        let sum: u32 = table.iter().map(|(weight, _)| weight).sum();
        (0..20).find_map(|_| {
            let (drawn, mut reached) = (self.rng.u32(..sum), 0);
            let (_, draw) = table.iter().find(|(weight, _)| {
                reached += weight;
                drawn < reached
            })?;
            draw(self)
        })
    }

    pub(super) fn chance(&mut self, percent: u8) -> bool {
        self.rng.u8(..100) < percent
    }

    pub(super) fn one_of<T: Copy>(&mut self, all: &[T]) -> T {
        all[self.rng.usize(..all.len())]
    }

    /// The container that this draw is about.
    pub(super) fn guest(&self) -> Option<&'a Guest> {
        self.guest
    }

    /// Any container of the store that meets the condition.
    pub(super) fn any_guest(&mut self, wanted: impl Fn(&Guest) -> bool) -> Option<&'a Guest> {
        let guests = self
            .world
            .guests
            .iter()
            .filter(|it| it.id.store == self.store && wanted(it));
        self.rng.choice(Vec::from_iter(guests))
    }

    /// Fills in the placeholders of a template: `$S` for the store, `$A` and `$B` for its active node and standby, `$C`
    /// for the container, and `$N` for the number. Returns `None` without a container for `$C`.
    pub(super) fn text(&self, template: &str) -> Option<String> {
        let mut text = template
            .replace("$A", "$S.active")
            .replace("$B", "$S.standby");
        if text.contains("$C") {
            text = text.replace("$C", &self.guest?.id.name);
        }
        Some(
            text.replace("$S", &self.store)
                .replace("$N", &self.n.to_string()),
        )
    }

    /// A command for the node `$A` or `$B`, or for `any`.
    pub(super) fn on(&mut self, prompt: &str, template: &str) -> Option<Command> {
        let prompt = if prompt == "any" {
            self.one_of(&BOTH)
        } else {
            prompt
        };
        Some(Command {
            prompt: self.text(prompt)?,
            text: self.text(template)?,
        })
    }

    /// Like [`on`](Self::on), with one of several endings.
    pub(super) fn on_with(
        &mut self,
        prompt: &str,
        template: &str,
        endings: &[&str],
    ) -> Option<Command> {
        let template = format!("{template} {}", self.one_of(endings));
        self.on(prompt, template.trim_end())
    }

    /// The steps that run a command: mostly as it is, and sometimes by mistake or with a disturbance.
    pub(super) fn vary(&mut self, Command { prompt, mut text }: Command) -> String {
        if text.starts_with("failover ") && self.chance(8) {
            text = text.replacen("failover", "failover --json", 1);
        }
        let step = format!("{prompt}? {text}");
        let verbose = step.replacen("? failover ", "? failover --verbose ", 1);
        // With `--verbose`, most commands print a plan and then their steps; `backup` prints little before its end.
        let moment = if text.starts_with("backup ") || self.chance(25) {
            format!("{}ms", self.rng.u32(200..1500))
        } else {
            let most = self.one_of(&[6, 12, 20]);
            self.rng.usize(1..most).to_string()
        };
        let again = if self.chance(60) { step.as_str() } else { "" };
        let other = self.one_of(&BOTH);
        match self.rng.u8(..100) {
            0..4 => format!("{prompt}? {}\n{again}", self.mistype(&text)),
            4..9 => format!("{other}? {text}"),
            9..13 => format!("{step}\n{step}"),
            13..16 => format!("{step}\n  at 0 {}? {text}", self.one_of(&[&prompt, other])),
            16..20 => {
                let Some(second) = self.from(commands::SINGLE) else {
                    return step;
                };
                format!(
                    "{verbose}\n  at {moment} {}? {}",
                    second.prompt, second.text
                )
            }
            20..34 => format!(
                "{verbose}\n  at {moment} signal {}\n{again}",
                self.one_of(&["INT", "INT", "TERM", "KILL", "KILL"])
            ),
            34..37 if self.world.silent.is_empty() => {
                format!(
                    "{verbose}\n  at {moment} {}",
                    self.one_of(&["kill node1", "kill node2", "cut node1 node2"])
                )
            }
            _ => step,
        }
    }

    /// Drops a letter of a word that is neither a path nor a placeholder.
    fn mistype(&mut self, command: &str) -> String {
        let mut words = Vec::from_iter(command.split(' ').map(str::to_owned));
        let is_plain = |word: &&mut String| word.len() > 2 && !word.contains(['/', '{', '"', '\'']);
        if let Some(word) = self
            .rng
            .choice(Vec::from_iter(words[1..].iter_mut().filter(is_plain)))
        {
            word.remove(self.rng.usize(1..word.len()));
        }
        words.join(" ")
    }
}

#[cfg(test)]
mod tests;
