//! `backup`: backups of containers on Btrfs.
#![warn(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "they panic where nothing can be written"
)]

mod bar;
mod cli;
mod containers;
mod frozen;
mod kept;
mod report;
mod store;
mod unfinished;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use btrfs_ops::retention::{Item, Pin, Schedule};
use btrfs_ops::{DeleteOptions, ErrorKind, delete_path, stream};
use clap::{CommandFactory, FromArgMatches};
use node_ops::{shown, shown_lines};
use serde_json::{Value, json};
use tools::exit;

use cli::{Cli, Command, Source, What};
use frozen::Frozen;
use report::Report;
use store::{Entry, State, Target};

fn main() -> ExitCode {
    if let Some(ended) = tools::asked_by_packages(&Cli::command, &[], &|_| Vec::new()) {
        return ended;
    }
    let begun = Instant::now();
    let matches = Cli::command().try_get_matches();
    let parsed = matches.and_then(|m| {
        let command = m.subcommand_name().unwrap_or_default().to_owned();
        Ok((Cli::from_arg_matches(&m)?, command))
    });
    let (cli, command) = match parsed {
        Ok(parsed) => parsed,
        Err(e) => {
            let e = tools::without_suggestions(e);
            let _ = e.print();
            return ExitCode::from(if e.use_stderr() {
                exit::USAGE
            } else {
                exit::DONE
            });
        }
    };
    tools::journal::BACKUP.begin();
    let ended = |exit: u8, says: &str| {
        let ms = u64::try_from(begun.elapsed().as_millis()).unwrap_or(u64::MAX);
        tracing::info!(command, exit, ms, "{command}: {says}");
    };
    match run(&cli) {
        Ok(status) => {
            let says = match status {
                exit::DONE => "done",
                exit::INCOMPLETE => "done, but incomplete",
                _ => "not all of it could be done",
            };
            ended(status, says);
            ExitCode::from(status)
        }
        Err(error) => {
            let text = format!("{error:#}");
            ended(exit::ERROR, &shown_lines(&text).to_string());
            if cli.json {
                let mut document = json!({ "error": text });
                if error.is::<store::Absent>() {
                    document["absent"] = true.into();
                }
                let _ = tools::answer("backup", &document.to_string(), exit::ERROR);
            }
            tools::complain(&format!("backup: {}", shown_lines(&text)));
            ExitCode::from(exit::ERROR)
        }
    }
}

fn run(cli: &Cli) -> Result<u8> {
    // Every command first thaws what a killed run has left frozen, except for commands that only
    // read, or work for another machine: these do not touch containers.
    if !matches!(
        cli.command,
        Command::List { .. }
            | Command::Status { .. }
            | Command::Verify { .. }
            | Command::Receive { .. }
            | Command::ThawIfKilled
    ) {
        Frozen::look()?;
    }
    let report = match &cli.command {
        Command::Snapshot {
            containers,
            lxcpath,
            into,
            no_freeze,
            deadline,
        } => containers::snapshot(containers, lxcpath, into, !no_freeze, *deadline)?,
        Command::Send {
            containers,
            from,
            target,
        } => send(from, containers, &Target::new(target)?)?,
        Command::Receive {
            into,
            name,
            config_bytes,
        } => store::receive_from(std::io::stdin().lock(), into, name, *config_bytes)?,
        Command::List { dir, containers } => list(dir, containers)?,
        Command::Status {
            dirs,
            max_age,
            metrics,
        } => status(dirs, *max_age, *metrics)?,
        Command::Verify { files } => verify(files)?,
        Command::Prune {
            dir,
            containers,
            policy,
            dry_run,
            target,
        } => {
            let target = Target::optional(target)?;
            prune(dir, containers, policy, *dry_run, target.as_ref())?
        }
        Command::ThawIfKilled => {
            frozen::watch(std::io::stdin().lock(), std::io::stdout())?;
            return Ok(exit::DONE);
        }
        Command::Restore { what, name } => containers::restore(what, name)?,
        Command::RestoreTest {
            containers,
            source,
            run,
            deadline,
        } => restore_tests(containers, source, run, *deadline)?,
    };
    Ok(report.print(cli.json))
}

/// An error for one container does not delay the others.
fn send(from: &Path, containers: &[String], target: &Target) -> Result<Report> {
    let (mut sent, mut text, mut failed) = (Vec::new(), Vec::new(), Vec::new());
    let (all, absent) = store::all_entries(from, containers)?;
    if !all.is_empty() {
        target.fits()?;
    }
    failed.extend(absent);
    for (name, ours) in all {
        let new = match store::send(from, &name, &ours, target) {
            Ok(new) => new,
            Err(error) => {
                failed.push(format!("{error:#}"));
                continue;
            }
        };
        let shown_name = shown(&name);
        if new.rows.is_empty() && new.failed.is_empty() {
            let count = report::count(ours.len(), "snapshot");
            text.push(format!(
                "{shown_name}: nothing to send, {target} has {count} already"
            ));
        }
        for one in &new.rows {
            let snapshot = one["snapshot"].as_str().unwrap_or_default();
            let how = match one["parent"].as_str() {
                Some(parent) => format!("as the difference to {parent}"),
                None => "completely".to_owned(),
            };
            let bytes = &one["bytes"];
            text.push(format!(
                "{shown_name}: sent {snapshot} {how}, {bytes} bytes, to {target}"
            ));
        }
        text.extend(new.notes);
        failed.extend(new.failed);
        sent.extend(new.rows);
    }
    finish(Value::Array(sent), text, failed)
}

/// Of all containers with snapshots, unless some are named. A restore that fails does not keep the others from being tested.
fn restore_tests(
    named: &[String],
    source: &Source,
    run: &str,
    deadline: Duration,
) -> Result<Report> {
    let test = |container: &String| {
        let (container, source) = (container.clone(), source.clone());
        containers::restore_test(&What { container, source }, run, deadline)
    };
    if let [container] = named {
        return test(container);
    }
    let found = if named.is_empty() {
        store::containers(&source.from)?
    } else {
        named.to_vec()
    };
    if found.is_empty() {
        bail!("{}: no snapshots", shown(&source.from));
    }
    let (mut tested, mut text, mut failed) = (Vec::new(), Vec::new(), Vec::new());
    let mut incomplete = false;
    for container in &found {
        match test(container) {
            Ok(report) => {
                incomplete |= report.incomplete;
                tested.push(report.json);
                text.extend(report.text);
            }
            Err(error) => failed.push(format!("{}: {error:#}", shown(container))),
        }
    }
    let mut report = finish(Value::Array(tested), text, failed)?;
    report.incomplete = incomplete;
    Ok(report)
}

/// The report of everything that was done, and of everything that failed; an error if nothing was
/// done.
fn finish(done: Value, text: Vec<String>, failed: Vec<String>) -> Result<Report> {
    if failed.is_empty() {
        return Ok(Report::new(done, text));
    }
    if text.is_empty() {
        bail!(failed.join("\n"));
    }
    for line in &failed {
        tools::complain(&format!("backup: {}", shown_lines(line)));
    }
    let mut report = Report::new(json!({ "done": done, "error": failed.join("\n") }), text);
    report.bad = true;
    Ok(report)
}

/// An empty directory is a valid answer: no snapshots. A missing directory is an error.
fn list(dir: &Path, containers: &[String]) -> Result<Report> {
    let mut all = BTreeMap::new();
    if containers.is_empty() {
        for name in store::containers(dir)? {
            all.insert(name.clone(), store::entries(&dir.join(&name))?);
        }
    }
    for name in containers {
        all.insert(name.clone(), store::entries_of(dir, name)?);
    }
    let other: Vec<_> = all
        .keys()
        .filter(|name| store::has_other_files(&dir.join(name)))
        .map(|name| shown(name).to_string())
        .collect();
    if !other.is_empty() && all.values().all(Vec::is_empty) {
        tools::complain(&format!(
            "backup: {}: no snapshots; {} something else. Name the directory into which `backup snapshot` or `backup send` writes",
            shown(dir),
            match &other[..] {
                [one] => format!("its directory {one} holds"),
                [one, two] => format!("its directories {one} and {two} hold"),
                [one, rest @ ..] => format!("its directory {one} and {} others hold", rest.len()),
                [] => String::new(),
            }
        ));
        // A program on another machine wants to know what is there before it sends the first one.
        let mut report = Report::new(serde_json::to_value(all)?, Vec::new());
        report.bad = true;
        return Ok(report);
    }
    let (mut text, mut bad) = (Vec::new(), false);
    for (name, entries) in &all {
        let name = shown(name);
        if entries.is_empty() {
            text.push(format!("{name}: no snapshots"));
        }
        for entry in entries {
            let what = match &entry.state {
                State::Subvolume(_) => "snapshot".to_owned(),
                State::Stream { bytes, parent, .. } => {
                    let what = parent.map_or("complete", |_| "a difference");
                    format!("stream file, {what}, {bytes} bytes")
                }
                State::Bad { .. } => "stream file or snapshot".to_owned(),
                State::Absent => "not finished, or interrupted".to_owned(),
            };
            let nested = match entry.parts.len() {
                0 => String::new(),
                count => format!(", with {}", report::count(count, "nested subvolume")),
            };
            let trouble = entry.trouble().filter(|_| !entry.is_absent());
            bad |= trouble.is_some();
            let trouble = trouble.map(|trouble| format!("; NOT WHOLE: {}", shown(&trouble)));
            text.push(format!(
                "{name}: {} {what}{nested}{}",
                entry.name,
                trouble.unwrap_or_default()
            ));
        }
    }
    if text.is_empty() {
        text.push(format!("no snapshots in {}", shown(dir)));
    }
    let mut report = Report::new(serde_json::to_value(all)?, text);
    report.bad = bad;
    Ok(report)
}

/// The age of the newest copy and of the last restore test, for each directory and container.
fn status(dirs: &[PathBuf], max_age: Option<Duration>, metrics: bool) -> Result<Report> {
    let now = jiff::Timestamp::now();
    let since =
        |at: jiff::Timestamp| Duration::try_from(now.duration_since(at)).unwrap_or_default();
    let (mut all, mut text, mut bad) = (Vec::new(), Vec::new(), false);
    for dir in dirs {
        let (found, absent) = store::all_entries(dir, &[])?;
        bad |= !absent.is_empty();
        text.extend(absent);
        for (name, entries) in found {
            let whole = entries.iter().filter(|entry| entry.trouble().is_none());
            let newest = whole
                .filter_map(|e| Some((store::time_of(&e.name)?, &e.name)))
                .max();
            let age = newest.map(|(at, _)| since(at));
            let old = age.is_none_or(|age| max_age.is_some_and(|max| age > max));
            bad |= old;
            let tested = store::Tested::read(&dir.join(&name));
            let tested_age = tested.as_ref().and_then(|tested| tested.at()).map(since);
            text.push(format!(
                "{} in {}: {}{}; {}",
                shown(&name),
                shown(dir),
                if old { "TOO OLD: " } else { "" },
                newest
                    .zip(age)
                    .map_or("no whole copy".to_owned(), |((_, name), age)| {
                        format!("the newest copy is {name}, {} old", report::age(age))
                    }),
                tested_age.map_or("never restored as a test".to_owned(), |age| {
                    format!("restored as a test {} ago", report::age(age))
                }),
            ));
            all.push(json!({
                "dir": dir, "container": name, "newest": newest.map(|(_, name)| name),
                "age_s": age.map(|age| age.as_secs()), "old": old,
                "tested": tested.map(|tested| tested.snapshot),
                "tested_age_s": tested_age.map(|age| age.as_secs()),
            }));
        }
    }
    if metrics {
        text = report::metrics(&all, now);
    }
    let mut report = Report::new(json!({ "copies": all }), text);
    report.bad = bad;
    Ok(report)
}

fn verify(paths: &[PathBuf]) -> Result<Report> {
    let mut files = Vec::new();
    for path in paths {
        files.extend(store::streams_of(path)?);
    }
    let (mut results, mut text, mut bad) = (Vec::new(), Vec::new(), false);
    for file in files {
        let name = shown(&file);
        let verified = fs::File::open(&file)
            .map_err(|error| error.to_string())
            .map(|opened| bar::reading_file(&name.to_string(), opened))
            .and_then(|opened| stream::verify(opened).map_err(|error| error.to_string()));
        match verified {
            Ok(summary) => {
                text.push(format!("{name}: complete, {} bytes", summary.bytes.0));
                results.push(json!({ "file": file, "ok": true, "bytes": summary.bytes, "commands": summary.commands }));
            }
            Err(error) => {
                bad = true;
                text.push(format!("{name}: DAMAGED: {}", shown(&error)));
                results.push(json!({ "file": file, "ok": false, "error": error }));
            }
        }
    }
    let mut report = Report::new(Value::Array(results), text);
    report.bad = bad;
    Ok(report)
}

fn prune(
    dir: &Path,
    containers: &[String],
    policy: &Schedule,
    dry_run: bool,
    target: Option<&Target>,
) -> Result<Report> {
    let now = jiff::Zoned::now();
    let (mut rows, mut text, mut failed) = (Vec::new(), Vec::new(), Vec::new());
    let (all, absent) = store::all_entries(dir, containers)?;
    failed.extend(absent);
    for (container, entries) in all {
        let mut pruning = Pruning {
            home: dir.join(&container),
            container: &container,
            entries: &entries,
            rows: &mut rows,
            text: &mut text,
        };
        let pruned = pruning
            .verdicts(policy, &now, target)
            .and_then(|verdicts| pruning.carry_out(verdicts, dry_run));
        if let Err(error) = pruned {
            failed.push(format!("{}: {error:#}", shown(&container)));
        }
        for entry in &entries {
            if let Some(trouble) = entry.trouble().filter(|_| !entry.is_absent()) {
                failed.push(format!(
                    "{}/{}: incomplete, so the policy does not apply to it: {}. If it is not needed, delete it by hand",
                    shown(&container),
                    entry.name,
                    shown(&trouble)
                ));
            }
        }
    }
    finish(Value::Array(rows), text, failed)
}

/// The snapshots of one container, to be thinned out.
struct Pruning<'a> {
    home: PathBuf,
    container: &'a str,
    entries: &'a [Entry],
    rows: &'a mut Vec<Value>,
    text: &'a mut Vec<String>,
}

/// An entry, whether it is kept, and why.
type Judged<'a> = (&'a Entry, bool, Value);

impl<'a> Pruning<'a> {
    fn verdicts(
        &self,
        policy: &Schedule,
        now: &jiff::Zoned,
        target: Option<&Target>,
    ) -> Result<Vec<Judged<'a>>> {
        let entries = self.entries;
        let common = match target {
            None => None,
            Some(target) => {
                // After a wrong name the base of the next difference could be deleted.
                let Some(theirs) = target.entries(self.container)? else {
                    bail!(
                        "{target}: no such target, so it is not known which snapshots it has; nothing was \
                        deleted. Send to it first, or omit --to"
                    );
                };
                let has = |entry: &&Entry| store::has(&theirs, entries, entry);
                entries
                    .iter()
                    .rev()
                    .find(has)
                    .map(|entry| entry.name.clone())
            }
        };
        // A damaged snapshot must not be kept for an hour or a day instead of a complete one.
        let whole = || entries.iter().filter(|entry| entry.trouble().is_none());
        let items: Vec<_> = whole()
            .filter_map(|entry| {
                let item = Item::new(entry.name.clone(), entry.time()?);
                let pinned = common.as_ref() == Some(&entry.name);
                Some(if pinned {
                    item.pinned(Pin::LastCommon)
                } else {
                    item
                })
            })
            .collect();
        let verdicts = policy.judge(&items, now);
        // A kept stream file needs the files that it is based on.
        let (mut needed, mut known) = (Vec::new(), true);
        for verdict in verdicts.iter().filter(|verdict| verdict.keep()) {
            let entry = entries.iter().find(|entry| entry.name == verdict.key);
            if let Some(entry) = entry
                && matches!(entry.state, State::Stream { .. })
            {
                match store::chains(entries, entry) {
                    Ok(chain) => needed.extend(chain),
                    Err(_) => known = false,
                }
            }
        }
        let mut judged = Vec::new();
        for verdict in verdicts {
            let Some(entry) = entries.iter().find(|entry| entry.name == verdict.key) else {
                continue;
            };
            let mut keep = verdict.keep();
            let mut reasons = serde_json::to_value(&verdict.reasons)?;
            let own = std::slice::from_ref(entry);
            if !keep && store::pieces(own).any(|(name, _)| needed.contains(&name)) {
                (keep, reasons) = (true, json!(["needed-by-a-kept-one"]));
            }
            if !keep && !known {
                (keep, reasons) = (true, json!(["not-known"]));
            }
            judged.push((entry, keep, reasons));
        }
        Ok(judged)
    }

    fn carry_out(&mut self, judged: Vec<Judged<'_>>, dry_run: bool) -> Result<()> {
        for (entry, mut keep, mut reasons) in judged {
            if !keep && !dry_run && !remove(&self.home, entry)? {
                (keep, reasons) = (true, json!([{ "pinned": "mounted" }]));
            }
            let verb = match (keep, dry_run) {
                (true, _) => "kept",
                (false, true) => "would be deleted",
                (false, false) => "deleted",
            };
            let why: Vec<_> = reasons
                .as_array()
                .into_iter()
                .flatten()
                .map(report::reason)
                .collect();
            self.text.push(format!(
                "{}: {} {verb}: {}",
                shown(self.container),
                entry.name,
                why.join(", ")
            ));
            self.rows.push(json!({
                "container": self.container,
                "snapshot": entry.name,
                "keep": keep,
                "reasons": reasons,
            }));
        }
        if !dry_run {
            for name in store::clear_orphans(&self.home, false)? {
                self.text.push(format!(
                    "{}: {name} deleted: an interrupted run had left it",
                    shown(self.container)
                ));
            }
        }
        Ok(())
    }
}

/// Returns false if it is in use. The root file system is deleted first: without it the rest is no
/// longer a snapshot.
fn remove(home: &Path, entry: &Entry) -> Result<bool> {
    let own = std::slice::from_ref(entry);
    let mut all: Vec<_> = store::pieces(own).collect();
    all.reverse();
    for (name, state) in all {
        let path = home.join(&name);
        if let State::Stream { .. } = state {
            let stream = store::stream_path(home, &name);
            fs::remove_file(&stream).with_context(|| stream.display().to_string())?;
            continue;
        }
        match delete_path(&path, &DeleteOptions::new().absent_is_success().durable()) {
            Ok(_) => {}
            // If it was deleted already, a part may stay; the next run deletes it.
            Err(error) if error.kind() == ErrorKind::Mounted => {
                return Ok(name != entry.name);
            }
            Err(error) => return Err(error.into()),
        }
    }
    let config = store::config_path(&home.join(&entry.name));
    match fs::remove_file(&config) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(error).with_context(|| config.display().to_string())
        }
        _ => Ok(true),
    }
}
