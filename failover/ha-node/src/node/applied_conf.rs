//! Keeps an edit of drbd.conf that was never applied from taking effect when a node boots.
//!
//! An edit can also be put into effect without `failover apply`. A marker then names the generation that it has
//! superseded, and the files count again until the next one is applied.

use std::sync::Arc;

use bounded_read::Limit;
use drbd_conf::Config;

use super::Node;
use super::conf::{ConfFile, NodeConf};
use crate::state::change::{self, AppliedConfig, Generation};
use ha_core::files::{read_mirrored, write_mirrored};
use ha_core::model::facts::Facts;
use ha_core::stored;

const SUPERSEDED: &str = stored::SUPERSEDED_GENERATION.name;

impl Node {
    /// The last applied generation and its settings, if an edit has changed them and no edit has been in effect.
    fn settings_before_edit(&self) -> Option<(Generation, NodeConf)> {
        let AppliedConfig {
            files, generation, ..
        } = change::last_applied_config(&self.local.state_dir)?;
        let is_edited = files.drbd.iter().any(|(path, text)| {
            !bounded_read::read_to_string(path, Limit::CONFIG).is_ok_and(|now| now == *text)
        });
        let is_superseded = || {
            let marker = read_mirrored(&self.records.state.path().join(SUPERSEDED));
            marker.is_ok_and(|it: Option<Generation>| it.as_ref() == Some(&generation))
        };
        if !is_edited || files.drbd_conf != self.local.drbd_conf || is_superseded() {
            return None;
        }
        let config = Config::from_files(&files.drbd_conf, &files.drbd);
        let file = ConfFile::of(&files.drbd_conf, config);
        let applied = NodeConf::placed(&file, &self.resource, &self.name);
        (!applied.has_same_settings(&self.conf)).then_some((generation, applied))
    }

    /// Makes this handle use the last applied drbd.conf instead of an edited one, if `is_usable` accepts the node with it.
    pub fn prefer_applied_conf(&mut self, is_usable: impl FnOnce(&mut Self) -> bool) {
        let Some((_, applied)) = self.settings_before_edit() else {
            return;
        };
        let edited = std::mem::replace(&mut self.conf, Arc::new(applied));
        self.ignores_edit = is_usable(self);
        if !self.ignores_edit {
            self.conf = edited;
        }
    }

    /// Whether [`Node::prefer_applied_conf`] has replaced an edited drbd.conf.
    pub fn ignores_edit(&self) -> bool {
        self.ignores_edit
    }

    /// Calls [`Node::note_conf_in_effect`] if the facts show no difference between the kernel and drbd.conf.
    pub fn note_conf_if_running(&self, facts: &Facts) {
        if facts.drbd.is_some() && facts.conf.problem.is_none() && facts.differs.is_empty() {
            self.note_conf_in_effect();
        }
    }

    /// Records that the kernel runs with this handle's settings, if they are not the applied ones.
    pub fn note_conf_in_effect(&self) {
        if let Some((generation, _)) = self.settings_before_edit() {
            // Without the marker, `status` shows the difference after the next boot.
            let _ = self
                .records
                .tidy(|| write_mirrored(&self.records.state.path().join(SUPERSEDED), &generation));
        }
    }
}
