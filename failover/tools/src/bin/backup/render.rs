//! Turns reports into text, JSON and an exit status.

use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use btrfs_ops::{Received, Unusable};
use ha_backup::json::Document;
use ha_backup::retention::{Pin, Reason};
use ha_backup::{
    BackupStatus, Error, ErrorKind, LastSuccess, Listing, PruneReason, PruneReport, Quiescence,
    RestoreReport, SendReport, SnapshotReport, State, StatusReport, Target, TestReport,
    VerifiedFile,
};
use ha_core::human;
use ha_node::state::backups::Outcome;
use node_ops::{shown, shown_lines};
use tools::exit;

/// Everything a command prints when it ends.
pub(crate) struct Output {
    document: Document,
    lines: Vec<String>,
    errors: Vec<String>,
    failed: bool,
    incomplete: bool,
    has_stalled: bool,
    /// The exit status of a command that only other programs run, and that prints nothing.
    silent_exit: Option<u8>,
}

impl Output {
    fn new(document: impl Into<Document>, failures: &[Error]) -> Self {
        Self {
            document: document.into(),
            lines: Vec::new(),
            errors: failures.iter().map(with_hint).collect(),
            failed: !failures.is_empty(),
            incomplete: false,
            has_stalled: failures.iter().any(|it| it.kind() == ErrorKind::Stalled),
            silent_exit: None,
        }
    }

    pub(crate) fn silent_exit(&self) -> Option<u8> {
        self.silent_exit
    }

    pub(crate) fn has_stalled(&self) -> bool {
        self.has_stalled
    }

    /// The result for `failover status`.
    pub(crate) fn outcome(&self) -> Outcome {
        match (self.failed, self.incomplete) {
            (true, _) => {
                // What a restore test's command has printed may be secret.
                let summary = self.summary(exit::ERROR);
                let lines = summary
                    .lines()
                    .filter_map(|line| line.split("; its output: ").next());
                Outcome::Failed(Vec::from_iter(lines).join("\n"))
            }
            (false, true) => Outcome::Incomplete,
            (false, false) => Outcome::Complete,
        }
    }

    /// Adds the lines or the failure of further work.
    pub(crate) fn add(&mut self, work: anyhow::Result<Vec<String>>) {
        match work {
            Ok(lines) => self.lines.extend(lines),
            Err(error) => self.fail(&error),
        }
    }

    pub(crate) fn fail(&mut self, error: &anyhow::Error) {
        self.failed = true;
        self.errors.push(format!("{error:#}"));
    }

    /// Prints the output and returns the exit status.
    pub(crate) fn print(&self, json: bool) -> u8 {
        for error in &self.errors {
            tools::complain(&format!("backup: {error}"));
        }
        let status = match (self.failed, self.incomplete) {
            (true, _) => exit::ERROR,
            (false, true) => exit::INCOMPLETE,
            (false, false) => exit::DONE,
        };
        let text = if json {
            serde_json::to_string(&self.document)
        } else {
            Ok(shown_lines(&self.lines.join("\n")).to_string())
        };
        match text {
            Ok(text) if text.is_empty() => status,
            Ok(text) => tools::answer("backup", &text, status),
            Err(error) => {
                tools::complain(&format!("backup: cannot encode the report: {error}"));
                exit::ERROR
            }
        }
    }

    /// The outcome, for the systemd journal.
    pub(crate) fn summary(&self, status: u8) -> String {
        match status {
            exit::DONE => "done".to_owned(),
            exit::INCOMPLETE => "done, but incomplete".to_owned(),
            _ if self.errors.is_empty() => "failed".to_owned(),
            _ => shown_lines(&self.errors.join("\n")).to_string(),
        }
    }

    fn line(&mut self, container: &str, text: impl std::fmt::Display) {
        let line = format!("{container}: {text}");
        self.lines.push(shown(&line).to_string());
    }

    fn omitted(&mut self, container: &str, omitted: &[String]) {
        if !omitted.is_empty() {
            self.incomplete = true;
            self.line(container, format!("NOT BACKED UP: {}", omitted.join(", ")));
        }
    }

    fn restore_details(&mut self, container: &str, report: &RestoreReport) {
        self.omitted(container, &report.omitted);
        for note in report.remarks() {
            self.line(container, note);
        }
    }
}

const REPOSITORY_HINT: &str =
    "use the directory given to `backup snapshot --into` or `backup send --to`";

/// Adds the remedies that refer to the command line.
fn with_hint(error: &Error) -> String {
    let hint = match error.kind() {
        ErrorKind::NoRepository => REPOSITORY_HINT,
        ErrorKind::NoLxcPath => "--lxcpath is the directory that holds the containers",
        ErrorKind::TargetGone => "mount its disk, or start over with `backup send --new-target`",
        ErrorKind::OtherStore => {
            "give each store a directory of its own. `backup send --new-target` takes this one over"
        }
        ErrorKind::Stalled => "check the remote host and the network, or raise --stall-deadline",
        ErrorKind::NoTarget => "send to the target first, or omit --to",
        ErrorKind::Btrfs
            if !error.is_lack_of_space() && format!("{error:#}").contains(".stream: ") =>
        {
            "if `backup verify` calls that file damaged, delete it on the target, and `send` replaces it or begins a new chain"
        }
        _ => return format!("{error:#}"),
    };
    format!("{error:#}; {hint}")
}

pub(crate) fn error(error: &Error) -> Output {
    Output::new(error, std::slice::from_ref(error))
}

/// An error in the settings of a scheduled job.
pub(crate) fn failure(error: &anyhow::Error) -> Output {
    let mut out = Output::new(Document::error(format!("{error:#}")), &[]);
    out.fail(error);
    out
}

pub(crate) fn silent(exit: u8) -> Output {
    Output {
        silent_exit: Some(exit),
        ..Output::new(&SendReport::default(), &[])
    }
}

/// The document is an empty array.
pub(crate) fn not_mounted(store: &str) -> Output {
    let mut out = Output::new(&SendReport::default(), &[]);
    out.line(store, "not mounted on this node; nothing to do");
    out
}

pub(crate) fn no_containers(store: &str) -> Output {
    let mut out = Output::new(&SendReport::default(), &[]);
    out.line(store, "has no containers; nothing to do");
    out
}

pub(crate) fn snapshot(report: &SnapshotReport) -> Output {
    let mut out = Output::new(report, &report.failures);
    for saved in &report.containers {
        let state = match saved.quiescence {
            Quiescence::Frozen => &format!("frozen for {} ms", saved.freeze_time.as_millis()),
            Quiescence::AlreadyFrozen => "already frozen, not thawed",
            Quiescence::Stopped => "stopped",
            Quiescence::Running => "not frozen",
        };
        out.line(
            &saved.container,
            format!(
                "snapshot {}{}, {state}",
                report.name,
                with_nested(saved.nested)
            ),
        );
        out.omitted(&saved.container, &saved.omitted);
    }
    for container in &report.skipped {
        out.line(
            container,
            "SKIPPED: the root file system is not a Btrfs subvolume; `failover convert-container` makes it one",
        );
    }
    out.incomplete = !report.is_complete();
    out
}

pub(crate) fn send(result: &Result<SendReport, Error>, target: &Target) -> Output {
    let report = match result {
        Ok(report) => report,
        Err(failure) => {
            let mut out = error(failure);
            if failure.kind() == ErrorKind::NotBtrfs {
                out.errors = vec![format!("{failure:#} (--files)")];
            }
            return out;
        }
    };
    let mut out = Output::new(report, &report.failures);
    for container in &report.up_to_date {
        out.line(container, format!("{target} is up to date"));
    }
    for sent in &report.sent {
        let kind = match &sent.parent {
            Some(parent) => &format!("incremental from {parent}"),
            None => "full",
        };
        let (name, size) = (&sent.snapshot, human::bytes(sent.bytes));
        out.line(
            &sent.container,
            format!("sent {name} to {target} ({kind}, {size})"),
        );
        for (parent, reason) in &sent.rejected_parents {
            let reason = match reason {
                Unusable::Changed => "modified locally",
                Unusable::WritableOnTarget => "writable on the target",
                _ => "modified on the target",
            };
            out.line(
                &sent.container,
                format!(
                    "{parent} is unusable as a parent ({reason}); delete it in {target} to resend"
                ),
            );
        }
    }
    out
}

pub(crate) fn receive(received: &Received, path: &Path) -> Output {
    let mut out = Output::new(received, &[]);
    out.lines.push(format!(
        "{}: received {}",
        shown(path),
        human::bytes(received.bytes.0)
    ));
    out
}

pub(crate) fn list(listing: &Listing, dir: &Path) -> Output {
    let mut out = Output::new(listing, &[]);
    out.failed = !listing.is_healthy();
    if let Some(example) = listing.foreign_dirs.first() {
        out.errors.push(format!(
            "{}: no snapshots, only other files (such as in {}); {REPOSITORY_HINT}",
            shown(dir),
            shown(example)
        ));
        return out;
    }
    for (container, entries) in &listing.containers {
        if entries.is_empty() {
            out.line(container, "no snapshots");
        }
        for entry in entries {
            let kind = match &entry.state {
                State::Subvolume(_) => "snapshot".to_owned(),
                State::Stream { bytes, parent, .. } => {
                    let kind = parent.map_or("full", |_| "incremental");
                    format!("stream file ({kind}, {})", human::bytes(*bytes))
                }
                State::Absent => "unfinished snapshot".to_owned(),
                _ => "unreadable snapshot".to_owned(),
            };
            let mut line = format!("{} {kind}{}", entry.name, with_nested(entry.parts.len()));
            if entry.is_in_future() {
                line += "; DATED IN THE FUTURE";
            }
            if let Some(defect) = entry.defect().filter(|_| entry.is_damaged()) {
                line += &format!("; DAMAGED: {}", shown(&defect));
            }
            out.line(container, line);
        }
    }
    if out.lines.is_empty() {
        out.lines.push(format!("no snapshots in {}", shown(dir)));
    }
    out
}

pub(crate) fn status(reports: &[StatusReport], as_metrics: bool) -> Output {
    let mut out = Output::new(reports, &[]);
    out.failed = !reports.iter().all(StatusReport::is_healthy);
    for report in reports {
        out.errors.extend(report.failures.iter().map(with_hint));
        for status in &report.containers {
            let newest = match &status.newest {
                Some(last) => &format!("newest backup {}, {} old", last.snapshot, age(last.age)),
                None => "no intact backup",
            };
            let tested = match &status.tested {
                Some(last) => &format!("restore tested {} ago", age(last.age)),
                None => "restore never tested",
            };
            let state = match (status.stale, status.removed) {
                (true, _) if let Some(damage) = &status.damage => {
                    &format!("DAMAGED: {}; ", shown(damage))
                }
                (true, _) => "TOO OLD: ",
                (false, true) => "container removed; ",
                (false, false) => "",
            };
            let future = match &status.in_future[..] {
                [] => String::new(),
                [name] => format!("; {name} is ignored: dated in the future"),
                [name, more @ ..] => {
                    format!(
                        "; {name} and {} more are ignored: dated in the future",
                        more.len()
                    )
                }
            };
            let lacks = String::from_iter(
                status
                    .omitted
                    .iter()
                    .map(|it| format!("; lacks {}", shown(it))),
            );
            out.lines.push(format!(
                "{} in {}: {state}{newest}; {tested}{future}{lacks}",
                shown(&status.container),
                shown(&report.dir)
            ));
        }
    }
    if as_metrics {
        let gauges = [
            gauge(
                reports,
                "backup_last_success_timestamp_seconds",
                "Time of the newest intact backup.",
                |status| Some(timestamp(status.newest.as_ref())),
            ),
            gauge(
                reports,
                "restore_test_last_success_timestamp_seconds",
                "Time of the last successful restore test.",
                |status| Some(timestamp(status.tested.as_ref())),
            ),
            gauge(
                reports,
                "backup_container_removed",
                "Present if the container was removed after its newest backup.",
                |status| status.removed.then_some(1),
            ),
        ];
        out.lines = gauges.concat();
    }
    out
}

/// The lines of one metric in the Prometheus text format; none if it has no samples.
fn gauge(
    reports: &[StatusReport],
    name: &str,
    help: &str,
    value: fn(&BackupStatus) -> Option<u64>,
) -> Vec<String> {
    let label =
        |value: node_ops::Shown<'_>| value.to_string().replace('\\', "\\\\").replace('"', "\\\"");
    let name = format!("ha_failover_{name}");
    let mut lines = Vec::new();
    for report in reports {
        let target = label(shown(&report.dir));
        for status in &report.containers {
            let container = label(shown(&status.container));
            lines.extend(value(status).map(|value| {
                format!("{name}{{container=\"{container}\",target=\"{target}\"}} {value}")
            }));
        }
    }
    if !lines.is_empty() {
        lines.insert(0, format!("# HELP {name} {help}\n# TYPE {name} gauge"));
    }
    lines
}

/// 0 means never.
fn timestamp(last: Option<&LastSuccess>) -> u64 {
    let since = last.and_then(|last| last.time.duration_since(UNIX_EPOCH).ok());
    since.unwrap_or_default().as_secs()
}

pub(crate) fn verify(files: &[VerifiedFile]) -> Output {
    let mut out = Output::new(files, &[]);
    for file in files {
        let path = shown(&file.path);
        out.failed |= file.result.is_err();
        out.lines.push(match &file.result {
            Ok(summary) => format!("{path}: intact, {}", human::bytes(summary.bytes.0)),
            Err(error) => format!("{path}: DAMAGED: {}", shown(&format!("{error:#}"))),
        });
    }
    out
}

pub(crate) fn prune(report: &PruneReport, dry_run: bool) -> Output {
    let mut out = Output::new(report, &report.failures);
    for decision in &report.decisions {
        let verb = match (decision.keep, dry_run) {
            (true, _) => "kept",
            (false, true) => "would be deleted",
            (false, false) => "deleted",
        };
        let place = decision
            .target
            .as_ref()
            .map_or_else(String::new, |target| format!(" in {target}"));
        let reasons: Vec<_> = decision.reasons.iter().map(prune_reason).collect();
        out.line(
            &decision.container,
            format!(
                "{}{place} {verb}: {}",
                decision.snapshot,
                reasons.join(", ")
            ),
        );
    }
    for (container, name) in &report.orphans {
        out.line(
            container,
            format!("{name} deleted: left by an interrupted run"),
        );
    }
    out
}

fn prune_reason(reason: &PruneReason) -> &'static str {
    use PruneReason::Policy;
    match reason {
        PruneReason::ParentOfRetained => "parent of a retained incremental backup",
        PruneReason::BrokenChain => "a retained backup has a missing or unreadable parent",
        PruneReason::NotSent => "not on the target; delete it manually if unneeded",
        Policy(Reason::Pinned(Pin::LastCommon)) => "parent of the next incremental send",
        Policy(Reason::Pinned(Pin::Mounted)) => "mounted",
        Policy(Reason::NotAskedFor) => "not retained by the policy",
        Policy(Reason::InTheFuture) => "dated in the future",
        Policy(Reason::Young) => "younger than the minimum age",
        Policy(Reason::Latest) => "newest",
        Policy(Reason::Hourly) => "hourly",
        Policy(Reason::Daily) => "daily",
        Policy(Reason::Weekly) => "weekly",
        Policy(Reason::Monthly) => "monthly",
        Policy(Reason::Quarterly) => "quarterly",
        Policy(Reason::Yearly) => "yearly",
        _ => "retained by the policy",
    }
}

pub(crate) fn restore(report: &RestoreReport) -> Output {
    let mut out = Output::new(report, &[]);
    let (snapshot, original) = (&report.snapshot, shown(&report.original));
    out.line(
        &report.container,
        format!("restored from snapshot {snapshot} of {original}"),
    );
    out.restore_details(&report.container, report);
    out
}

/// If one container was named, the JSON document is an object instead of an array.
pub(crate) fn restore_test(report: &TestReport, one_named: bool) -> Output {
    let mut out = match &report.passed[..] {
        [test] if one_named => Output::new(test, &report.failures),
        _ => Output::new(report, &report.failures),
    };
    for test in &report.passed {
        let container = &test.restore.original;
        out.line(
            container,
            format!(
                "restore test of {} passed in {:.1} s (restore {:.1} s)",
                test.restore.snapshot,
                test.total_time.as_secs_f64(),
                test.restore_time.as_secs_f64(),
            ),
        );
        out.restore_details(container, &test.restore);
        if let Some(error) = &test.record_error {
            out.line(
                container,
                format!("cannot record the test for `backup status`: {error:#}"),
            );
        }
    }
    out
}

fn with_nested(count: usize) -> String {
    match count {
        0 => String::new(),
        1 => " with 1 nested subvolume".to_owned(),
        _ => format!(" with {count} nested subvolumes"),
    }
}

fn age(time: Duration) -> String {
    let minutes = time.as_secs() / 60;
    match minutes {
        0..120 => format!("{minutes} min"),
        120..2880 => format!("{} h", minutes / 60),
        _ => format!("{} days", minutes / 1440),
    }
}
