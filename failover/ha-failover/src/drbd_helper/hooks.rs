//! The programs that handlers.toml adds to DRBD's events.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use bounded_read::Limit;
use node_ops::program::{self, Ended};
use serde::Deserialize;

use ha_core::secret;

/// Set for programs that the helper runs: DRBD waits for its handler, so they must not wait for DRBD.
pub const INSIDE_HANDLER: &str = "FAILOVER_INSIDE_HANDLER";

/// The maximum time for a user's program if the file has no value.
const DEADLINE_S: u64 = 10;

/// The configured actions: a table for each event.
#[derive(Debug, Default, Deserialize)]
#[serde(transparent)]
pub(super) struct Handlers(BTreeMap<String, Handler>);

/// The program to run for an event.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Handler {
    /// The program and its arguments; `{event}` and `{object}` are replaced.
    run: Vec<String>,
    /// After so many seconds it is killed.
    #[serde(default = "deadline")]
    deadline_s: u64,
    /// Its exit status is ours: only for events where DRBD asks.
    #[serde(default)]
    decides: bool,
}

fn deadline() -> u64 {
    DEADLINE_S
}

pub(super) fn load(path: &Path) -> Result<Handlers, String> {
    let text = match bounded_read::read_text(path, Limit::CONFIG) {
        Ok(text) => text,
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => return Ok(Handlers::default()),
        Err(e) => return Err(format!("{}: {e}", path.display())),
    };
    let handlers: Handlers = toml::from_str(&text).map_err(|e| {
        format!(
            "{}: {}",
            path.display(),
            secret::syntax_error(&text, e.span(), e.message())
        )
    })?;
    for (event, handler) in &handlers.0 {
        if handler.run.first().is_none_or(|p| !p.starts_with('/')) {
            return Err(format!(
                "{}: {event}: run must begin with the absolute path of a program",
                path.display()
            ));
        }
        // For other events DRBD does not ask, or only evidence may answer.
        if handler.decides && event != "before-resync-target" {
            return Err(format!(
                "{}: {event}: only before-resync-target can be decided by a program",
                path.display()
            ));
        }
    }
    Ok(handlers)
}

/// Runs the configured program for an event, and returns the status for DRBD.
pub(super) fn run_for_event(
    handlers: &Handlers,
    event: &OsStr,
    object: &OsStr,
    answer: u8,
    log: &dyn Fn(&str),
) -> u8 {
    let Some(handler) = event.to_str().and_then(|e| handlers.0.get(e)) else {
        return answer;
    };
    let (event, object) = (event.to_string_lossy(), object.to_string_lossy());
    let filled = |a: &String| a.replace("{event}", &event).replace("{object}", &object);
    let argv: Vec<String> = handler.run.iter().map(filled).collect();
    let shown = secret::command_line(&argv);
    match run(&argv, Duration::from_secs(handler.deadline_s)) {
        Ok(status) => {
            log(&format!(
                "{event} {object}: `{shown}` exited with status {status}"
            ));
            if handler.decides { status } else { answer }
        }
        Err(why) => {
            log(&format!("{event} {object}: `{shown}`: {why}"));
            // The program that should have decided failed: DRBD must not continue.
            if handler.decides { 1 } else { answer }
        }
    }
}

fn run(argv: &[String], deadline: Duration) -> Result<u8, String> {
    let (program, arguments) = argv.split_first().ok_or("no program")?;
    let mut command = Command::new(program);
    // `failover` refuses to work inside a handler: the kernel would wait for itself.
    command.args(arguments).env(INSIDE_HANDLER, "1");
    let ran = program::run(&mut command, deadline).map_err(|e| e.to_string())?;
    let output = match &ran.said[..] {
        "" => String::new(),
        output => format!(
            "; output: {}",
            secret::Redactor::for_command(argv).redact(output)
        ),
    };
    match ran.ended {
        Ended::Status(status) => {
            let code = status.code().and_then(|c| u8::try_from(c).ok());
            code.ok_or_else(|| format!("{status}{output}"))
        }
        _ => Err(format!(
            "timed out after {} s and was killed{output}",
            deadline.as_secs()
        )),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use std::fs;

    #[test]
    fn configured_handlers_run_for_their_event_and_invalid_ones_are_refused() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("handlers.toml");
        let out = dir.path().join("out");
        let of = |text: &str| {
            fs::write(&file, text).unwrap();
            load(&file)
        };
        let ask = |handlers: &Handlers, event: &str, status: u8| {
            run_for_event(
                handlers,
                OsStr::new(event),
                OsStr::new("minor-0"),
                status,
                &|_| {},
            )
        };
        assert_eq!(
            ask(&load(Path::new("/nonexistent")).unwrap(), "split-brain", 0),
            0
        );
        let text = format!(
            r#"
[split-brain]
run = ["/bin/sh", "-c", "echo $0 $1 $FAILOVER_INSIDE_HANDLER > {}; exit 3", "{{event}}", "{{object}}"]
[fence-peer]
run = ["/bin/sh", "-c", "exit 7"]
[before-resync-target]
run = ["/bin/sh", "-c", "exit 4"]
decides = true
[out-of-sync]
run = ["/bin/sleep", "100"]
deadline_s = 0
[local-io-error]
run = ["/nonexistent/program"]
"#,
            out.display()
        );
        let handlers = of(&text).unwrap();
        assert_eq!(ask(&handlers, "split-brain", 0), 0);
        assert_eq!(fs::read_to_string(&out).unwrap(), "split-brain minor-0 1\n");
        assert_eq!(
            ask(&handlers, "fence-peer", 1),
            1,
            "a program cannot say that the peer is off"
        );
        assert_eq!(ask(&handlers, "before-resync-target", 0), 4);
        assert_eq!(ask(&handlers, "out-of-sync", 0), 0, "bounded");
        assert_eq!(ask(&handlers, "local-io-error", 0), 0);
        assert_eq!(ask(&handlers, "unknown", 0), 0);
        for (wrong, says) in [
            ("[x]\nrun = [\"sh\"]", "absolute"),
            ("[x]\nrun = []", "absolute"),
            (
                "[fence-peer]\nrun = [\"/bin/true\"]\ndecides = true",
                "only before-resync-target",
            ),
            ("[x]\nruns = 1", "runs"),
            ("[", "handlers.toml"),
        ] {
            let error = of(wrong).unwrap_err();
            assert!(error.contains(says), "{error}");
        }
    }
}
