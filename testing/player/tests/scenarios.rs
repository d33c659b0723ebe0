//! Each file of `testing/scenarios` is a test on each of its clusters, named like `found/FILE::manual`.
#![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]

use std::path::Path;
use std::process::{Command, ExitCode, Stdio};
use std::sync::RwLock;

use libtest_mimic::{Arguments, Failed, Trial};
use player::script::{Script, Shape};

/// The default cluster has the product's real timeouts, which it misses beside other labs, so it takes this lock
/// exclusively. That serves `cargo test`; nextest starts a process for each test, and has a rule of its own.
static MACHINE: RwLock<()> = RwLock::new(());

/// They have the failed step, and the logs of two agents.
const LAST_LINES: usize = 80;

fn main() -> ExitCode {
    let arguments = Arguments::from_args();
    // nextest always passes `--nocapture`.
    let shows_transcript = arguments.nocapture && std::env::var_os("NEXTEST").is_none();
    let directory = testkit::workspace_root().join("testing/scenarios");
    let pattern = glob::Pattern::escape(directory.to_str().unwrap()) + "/**/*.txt";
    let mut trials = Vec::new();
    for file in glob::glob(&pattern).unwrap().map(Result::unwrap) {
        let name = file.strip_prefix(&directory).unwrap().with_extension("");
        for shape in clusters_of(&file) {
            let file = file.clone();
            let trial = Trial::test(format!("{}::{shape}", name.display()), move || {
                play(&file, shape, shows_transcript)
            });
            let needs_drbd9 = matches!(shape, Shape::OneSlot | Shape::Quorum | Shape::ThreeCopies);
            trials.push(trial.with_ignored_flag(needs_drbd9));
        }
    }
    assert!(!trials.is_empty(), "no file matches {pattern}");
    libtest_mimic::run(&arguments, trials).exit_code()
}

/// A file that does not parse fails every run, including one that would not have played it.
fn clusters_of(file: &Path) -> Vec<Shape> {
    match std::fs::read_to_string(file).unwrap().parse::<Script>() {
        Ok(script) => script.shapes,
        Err(error) => panic!("{}:{error}", file.display()),
    }
}

/// `play` also fails if it cannot start the nodes, so such a test never passes.
fn play(file: &Path, shape: Shape, shows_transcript: bool) -> Result<(), Failed> {
    let _exclusive = (shape == Shape::Default).then(|| MACHINE.write());
    let _shared = (shape != Shape::Default).then(|| MACHINE.read());
    let mut command = Command::new(env!("CARGO_BIN_EXE_play"));
    command.current_dir(testkit::workspace_root());
    command.args(["--cluster", &shape.to_string()]).arg(file);
    if shows_transcript {
        command.stdout(Stdio::inherit()).stderr(Stdio::inherit());
    }
    let output = command.output()?;
    if output.status.success() {
        return Ok(());
    }
    let transcript = String::from_utf8_lossy(&output.stdout);
    let errors = String::from_utf8_lossy(&output.stderr);
    // The failed step comes first, because the log of a CI service may be cut.
    let lines = Vec::from_iter(transcript.lines());
    let (earlier, last) = lines.split_at(lines.len().saturating_sub(LAST_LINES));
    let (earlier, last, status) = (earlier.join("\n"), last.join("\n"), output.status);
    Err(format!("play ended with {status}:\n{last}\n{errors}\nBefore that:\n{earlier}").into())
}
