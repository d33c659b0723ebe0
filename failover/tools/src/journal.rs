//! Records in the systemd journal: the end of each operation of `failover`, and of each run of the other programs.

use std::fmt;

use tracing::field::{Field, Visit};
use tracing::span::{Attributes, Id};
use tracing_subscriber::layer::Context;
use tracing_subscriber::prelude::*;
use tracing_subscriber::{Layer, Registry};

/// The operations of `failover` and of `failover-agent`.
pub const FAILOVER: Records = Records {
    prefix: "FAILOVER",
    id: "7c1e52b09a6d4f38b4e7d2a5c86301",
};
/// The runs of `backup`.
pub const BACKUP: Records = Records {
    prefix: "BACKUP",
    id: "7c1e52b09a6d4f38b4e7d2a5c86302",
};
/// The runs of `doctor`.
pub const DOCTOR: Records = Records {
    prefix: "DOCTOR",
    id: "7c1e52b09a6d4f38b4e7d2a5c86303",
};

/// The records of a program.
#[derive(Clone, Copy, Debug)]
pub struct Records {
    /// The beginning of the names of their fields.
    prefix: &'static str,
    /// Their `MESSAGE_ID` without its last two digits, which are the exit status. People filter by it: it never changes.
    id: &'static str,
}

impl Records {
    /// Enables these records, if systemd collects the output of this process.
    pub fn begin(self) {
        if let Some(journal) = self.journal() {
            let _ = tracing_subscriber::registry().with(journal).try_init();
        }
    }

    /// `None` unless systemd collects the output of this process.
    pub(crate) fn journal(self) -> Option<impl Layer<Registry>> {
        std::env::var_os("JOURNAL_STREAM")?;
        Some(Journal {
            of: self,
            spans: self.layer()?,
        })
    }

    /// `None` without a journal.
    fn layer(self) -> Option<tracing_journald::Layer> {
        let layer = tracing_journald::layer().ok()?;
        Some(layer.with_field_prefix(Some(self.prefix.into())))
    }
}

struct Journal {
    of: Records,
    /// Notes the fields of spans.
    spans: tracing_journald::Layer,
}

impl Layer<Registry> for Journal {
    fn on_new_span(&self, attributes: &Attributes<'_>, id: &Id, context: Context<'_, Registry>) {
        self.spans.on_new_span(attributes, id, context);
    }

    fn on_event(&self, event: &tracing::Event<'_>, context: Context<'_, Registry>) {
        // The libraries can trace each call, if a build turns that on.
        if is_agent_log(event) || *event.metadata().level() > tracing::Level::INFO {
            return;
        }
        let mut exit = Exit(None);
        event.record(&mut exit);
        let id = exit
            .0
            .map(|exit| ("MESSAGE_ID", format!("{}{exit:02x}", self.of.id)));
        // Only the fixed fields of a layer go without the prefix, so each of the few records gets its own layer.
        if let Some(layer) = self.of.layer() {
            layer.with_custom_fields(id).on_event(event, context);
        }
    }
}

/// Such events reach the journal through standard error.
pub(crate) fn is_agent_log(event: &tracing::Event<'_>) -> bool {
    event.metadata().target().starts_with("ha_agent")
}

/// The field `exit` of an event.
struct Exit(Option<u8>);

impl Visit for Exit {
    fn record_u64(&mut self, field: &Field, value: u64) {
        if field.name() == "exit" {
            self.0 = value.try_into().ok();
        }
    }

    fn record_debug(&mut self, _: &Field, _: &dyn fmt::Debug) {}
}
