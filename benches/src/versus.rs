//! Times a call and the standard tool's command in turns.

use std::fmt;
use std::process::{Command, Stdio};
use std::time::Instant;

/// Any failure ends a bench.
pub type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

/// The samples of one operation. It is displayed as the two medians and their ratio.
#[derive(Debug)]
pub struct Versus {
    operation: String,
    aim: f64,
    /// Our milliseconds, and the tool's.
    samples: [Vec<f64>; 2],
}

impl Versus {
    /// `aim` is the greatest wanted ratio of our time to the tool's.
    pub fn new(operation: impl Into<String>, aim: f64) -> Self {
        let (operation, samples) = (operation.into(), Default::default());
        Self {
            operation,
            aim,
            samples,
        }
    }

    /// Takes a sample of our call.
    pub fn ours<T>(&mut self, call: impl FnOnce() -> T) -> T {
        timed(&mut self.samples[0], call)
    }

    /// Takes a sample of our call from within a runtime, which a program enters only once.
    pub async fn ours_async<T>(&mut self, call: impl Future<Output = T>) -> T {
        let (begun, result) = (Instant::now(), call.await);
        self.samples[0].push(begun.elapsed().as_secs_f64() * 1e3);
        result
    }

    /// Takes a sample of the tool.
    pub fn theirs<T>(&mut self, call: impl FnOnce() -> T) -> T {
        timed(&mut self.samples[1], call)
    }
}

fn timed<T>(samples: &mut Vec<f64>, call: impl FnOnce() -> T) -> T {
    let (begun, result) = (Instant::now(), call());
    samples.push(begun.elapsed().as_secs_f64() * 1e3);
    result
}

impl fmt::Display for Versus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [ours, theirs] = self.samples.clone().map(|mut samples| {
            samples.sort_by(f64::total_cmp);
            samples.get(samples.len() / 2).copied().unwrap_or(f64::NAN)
        });
        let (operation, ratio, aim) = (&self.operation, ours / theirs, self.aim);
        write!(
            f,
            "{operation:>18}: {ours:8.1} ms against {theirs:8.1} ms: {ratio:.2} (aim: {aim})"
        )
    }
}

/// Runs a tool without output.
///
/// # Errors
///
/// If it does not succeed.
pub fn run(command: &mut Command) -> Result<()> {
    match command
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .status()?
    {
        status if status.success() => Ok(()),
        status => Err(format!("{command:?}: {status}").into()),
    }
}
