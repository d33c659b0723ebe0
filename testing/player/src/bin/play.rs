//! Plays scenario files on lab nodes, and prints their transcripts.

use std::io::{self, Write};
use std::panic::catch_unwind;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Parser;
use player::script::{Played, Player, Script, Shape};

/// Plays scenario files on lab nodes, and prints their transcripts.
///
/// LAB_KERNEL and LAB_MODULES select the nodes' kernel. The exit status is 0 if all files hold, 1 if one does not,
/// and 2 if one could not be played.
#[derive(Parser)]
struct Options {
    /// The directory of `failover` and the other programs.
    #[arg(long, value_name = "DIR", default_value = testkit::PROGRAM_DIR)]
    programs: PathBuf,
    /// Plays on this cluster instead of those that the file names, such as manual, etcd or default.
    #[arg(long, value_name = "SHAPE")]
    cluster: Option<Shape>,
    /// The format is described in testing/scenarios/README.md.
    #[arg(value_name = "FILE", required = true)]
    files: Vec<PathBuf>,
}

fn main() -> ExitCode {
    match run(&Options::parse()) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(message) => {
            eprintln!("play: {message}");
            ExitCode::from(2)
        }
    }
}

fn read(file: &Path, cluster: Option<Shape>) -> Result<Script, String> {
    let name = file.display();
    let text = std::fs::read_to_string(file).map_err(|error| format!("{name}: {error}"))?;
    let script = match cluster {
        Some(shape) => Script::parse_for(&text, shape),
        None => text.parse(),
    };
    script.map_err(|error| format!("{name}:{error}"))
}

fn run(options: &Options) -> Result<bool, String> {
    let scripts = options.files.iter().map(|file| read(file, options.cluster));
    let scripts = scripts.collect::<Result<Vec<_>, _>>()?;
    let plays = (options.files.iter().zip(&scripts)).flat_map(|(file, script)| {
        script
            .shapes
            .iter()
            .map(move |shape| (file.display(), script, *shape))
    });
    let mut out = io::stdout();
    let programs = &player::find_programs(&options.programs)?;
    let mut all_passed = true;
    for (file, script, shape) in plays {
        let played = catch_unwind(|| Player { programs, shape }.play(script, &mut io::stdout()));
        match played.map_err(|_| format!("{file}: the lab has failed"))? {
            Played::Passed => _ = writeln!(out, "{file}: passed on the cluster `{shape}`"),
            Played::Skipped => return Err(format!("{file}: no lab can start here")),
            Played::Failed { line, unmet } => {
                all_passed = false;
                (unmet.iter()).for_each(|what| _ = writeln!(out, "{file}:{line}: FAILED: {what}"));
            }
        }
    }
    Ok(all_passed)
}
