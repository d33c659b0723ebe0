//! Spans for `tracing`: one for each operation, and inside it one for each
//! step. Without the feature they do nothing.

/// Whether a step is part of the undo, and its number.
type Number = (bool, usize);

#[cfg(feature = "tracing")]
mod with {
    use std::collections::BTreeMap;

    use super::Number;
    use ha_core::event::Report;

    #[derive(Debug)]
    pub(crate) struct Spans {
        operation: tracing::Span,
        /// Closed after use.
        steps: BTreeMap<Number, tracing::Span>,
    }

    impl Spans {
        pub(crate) fn new(resource: &str, node: &str) -> Self {
            Spans {
                operation: tracing::info_span!("operation", resource, node),
                steps: BTreeMap::new(),
            }
        }

        pub(crate) fn begin(&mut self, number: Number, step: &str) {
            let undo = number.0;
            let step = tracing::info_span!(parent: &self.operation, "step", step, undo);
            self.steps.insert(number, step);
        }

        pub(crate) fn end(&mut self, number: Number) {
            self.steps.remove(&number);
        }

        pub(crate) fn over(&self, report: &Report) {
            let gap_ms = report.gap.map(|gap| gap.as_millis() as u64);
            let outcome = report.outcome.word();
            // The journal takes the fields of the current span, not those of the parent.
            let _current = self.operation.enter();
            tracing::info!(
                parent: &self.operation,
                outcome,
                exit = report.outcome.exit(),
                ms = report.took.as_millis() as u64,
                gap_ms,
                epoch = report.epoch,
                "{}: {outcome}",
                report.resource
            );
        }
    }
}

#[cfg(not(feature = "tracing"))]
mod without {
    use super::Number;
    use ha_core::event::Report;

    #[derive(Debug)]
    pub(crate) struct Spans;

    impl Spans {
        pub(crate) fn new(_: &str, _: &str) -> Self {
            Spans
        }

        pub(crate) fn begin(&mut self, _: Number, _: &str) {}

        pub(crate) fn end(&mut self, _: Number) {}

        pub(crate) fn over(&self, _: &Report) {}
    }
}

#[cfg(feature = "tracing")]
pub(super) use with::Spans;
#[cfg(not(feature = "tracing"))]
pub(super) use without::Spans;
