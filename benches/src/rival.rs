//! Samples, and the C loop as a rival for reading DRBD's state.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

type Result<T> = std::result::Result<T, Box<dyn Error>>;

/// Compiles `drbd_rival.c` into the directory of the running program.
///
/// # Errors
/// When it does not compile.
pub fn c_loop(name: &str) -> Result<PathBuf> {
    let program = std::env::current_exe()?.with_file_name(name);
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("benches/drbd_rival.c");
    let compiled = Command::new("cc")
        .args(["-O2", "-o"])
        .args([&program, &source])
        .status()
        .map_err(|error| format!("cannot run cc for the C baseline; install gcc: {error}"))?;
    if !compiled.success() {
        return Err(format!("cc cannot compile {}", source.display()).into());
    }
    Ok(program)
}

/// The milliseconds of so many runs.
///
/// # Errors
/// The error of the first failed run.
pub fn timed(samples: usize, mut run: impl FnMut() -> Result<()>) -> Result<Vec<f64>> {
    let time = |_| {
        let start = Instant::now();
        run()?;
        Ok(start.elapsed().as_secs_f64() * 1000.0)
    };
    (0..samples).map(time).collect()
}

/// The output of a program, which must succeed.
///
/// # Errors
/// When it does not.
pub fn output(command: &mut Command) -> Result<String> {
    let output = command.output()?;
    if !output.status.success() {
        return Err(format!("{command:?}: {output:?}").into());
    }
    Ok(String::from_utf8(output.stdout)?)
}

/// The system calls of one sample: those of a run with eleven samples less those of a run with one, divided by ten.
/// `program` adds a program that takes so many samples to the command line of `strace`.
///
/// # Errors
/// As [`output`].
pub fn system_calls(program: impl Fn(&mut Command, usize)) -> Result<f64> {
    let mut totals = Vec::new();
    for samples in [1, 11] {
        let mut command = Command::new("strace");
        command.args(["-f", "-c", "-U", "calls,name", "-o", "/run/calls"]);
        program(&mut command, samples);
        output(&mut command)?;
        let table = std::fs::read_to_string("/run/calls")?;
        let total = table
            .lines()
            .find(|line| line.trim_end().ends_with("total"));
        let number = total.and_then(|line| line.split_whitespace().next()?.parse::<f64>().ok());
        totals.push(number.ok_or_else(|| format!("strace said {table}"))?);
    }
    Ok((totals[1] - totals[0]) / 10.0)
}

/// The milliseconds that the C loop printed.
///
/// # Errors
/// As for [`output`], and if it printed something else.
pub fn samples_of(command: &mut Command) -> Result<Vec<f64>> {
    let text = output(command)?;
    let times: std::result::Result<_, _> = text.lines().map(str::parse).collect();
    Ok(times?)
}

/// The median.
#[must_use]
pub fn median(mut times: Vec<f64>) -> f64 {
    times.sort_by(f64::total_cmp);
    times[times.len() / 2]
}
