//! Runs random operations on lab nodes, and cuts each failure down to a scenario file.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use clap::Parser;
use player::checks::Tally;
use player::random::{Failure, Sequence, Watcher, cut_down};
use player::script::Shape;

/// Runs random commands, workloads, mistakes and faults on lab nodes, and checks the result of each.
///
/// LAB_KERNEL and LAB_MODULES select the nodes' kernel. The exit status is 0 if no check has failed, 1 if one has, and
/// 2 if the lab has.
#[derive(Parser)]
#[command(bin_name = "./demo --random-operations")]
struct Options {
    /// After this time, each cluster is repaired and checked once more.
    #[arg(required_unless_present = "cut_down", value_parser = clap::value_parser!(u16).range(1..))]
    minutes: Option<u16>,
    /// The seed of the first sequence; the following ones count up from it [default: random]
    #[arg(long)]
    seed: Option<u32>,
    /// The directory of `failover` and the other programs.
    #[arg(long, value_name = "DIR", default_value = testkit::PROGRAM_DIR, hide_default_value = true)]
    programs: PathBuf,
    /// manual, etcd, or quorum, which needs DRBD 9. Each sequence draws one of those that are given.
    #[arg(long, value_name = "SHAPE", value_delimiter = ',', default_value = "manual,etcd", value_parser = checkable)]
    cluster: Vec<Shape>,
    /// Give every cluster two stores, instead of one in three.
    #[arg(long)]
    two_stores: bool,
    /// The number of operations in a sequence.
    #[arg(long, value_name = "N", default_value_t = 150)]
    length: usize,
    /// End after so many sequences.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    sequences: Option<u32>,
    /// The number of clusters that run at the same time.
    #[arg(long, value_name = "N", default_value_t = 2, value_parser = clap::value_parser!(u8).range(1..))]
    labs: u8,
    /// How often a failure may be played again to cut it down. Each replay takes a minute or more.
    #[arg(long, value_name = "N", default_value_t = 12)]
    replays: usize,
    /// Where the transcripts and the scenario files of failures are written.
    #[arg(long, value_name = "DIR", default_value = "target/random-operations")]
    output: PathBuf,
    /// Only cut this failing scenario file down further. The result ends in `.short.txt`.
    #[arg(long, value_name = "FILE", conflicts_with = "minutes")]
    cut_down: Option<PathBuf>,
}

fn checkable(name: &str) -> Result<Shape, String> {
    let shape = name
        .parse()
        .ok()
        .filter(|it| matches!(it, Shape::Manual | Shape::Etcd | Shape::Quorum));
    shape.ok_or_else(|| "choose from manual, etcd, quorum".into())
}

/// A closed pipe must not end the run.
fn say(text: &str) {
    _ = writeln!(io::stdout(), "{text}");
}

#[derive(Default)]
struct Progress {
    sequences: u32,
    operations: usize,
    reported_minutes: u64,
    tally: Tally,
    /// The first failure of each kind, with its file.
    failures: BTreeMap<String, (Failure, PathBuf)>,
    lab_error: Option<String>,
}

struct Run<'a> {
    options: &'a Options,
    programs: PathBuf,
    begun: Instant,
    progress: Mutex<Progress>,
}

/// Follows one sequence.
struct Log<'a> {
    run: &'a Run<'a>,
    seed: u64,
    transcript: File,
}

impl Watcher for Log<'_> {
    fn show(&self, text: &str) {
        _ = writeln!(&self.transcript, "{text}");
    }

    fn played(&self) -> bool {
        let (mut progress, minutes) =
            (self.run.progress(), self.run.begun.elapsed().as_secs() / 60);
        progress.operations += 1;
        self.show(&format!("[after {:.1?}]", self.run.begun.elapsed()));
        if std::mem::replace(&mut progress.reported_minutes, minutes) < minutes {
            say(&self.run.summary(&progress));
        }
        self.run.has_time()
    }

    fn failed(&self, failure: Failure) {
        let mut progress = self.run.progress();
        if progress.failures.contains_key(&failure.kind()) {
            return;
        }
        let name = format!(
            "seed-{}-failure-{}.txt",
            self.seed,
            progress.failures.len() + 1
        );
        let file = self.run.options.output.join(name);
        say(&format!(
            "FAILED: {}, step {}: {}",
            file.display(),
            failure.length(),
            failure.violation
        ));
        save(&failure, &file);
        progress.failures.insert(failure.kind(), (failure, file));
    }
}

fn save(failure: &Failure, file: &Path) {
    if let Err(error) = fs::write(file, failure.to_string()) {
        say(&format!("{}: {error}\n{failure}", file.display()));
    }
}

impl Run<'_> {
    fn progress(&self) -> MutexGuard<'_, Progress> {
        self.progress.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn has_time(&self) -> bool {
        self.begun.elapsed() < Duration::from_secs(60) * self.options.minutes.unwrap_or(0).into()
    }

    fn summary(&self, progress: &Progress) -> String {
        let Progress {
            sequences,
            operations,
            failures,
            ..
        } = progress;
        let (seconds, failures) = (self.begun.elapsed().as_secs(), failures.len());
        format!(
            "{}:{:02}  {operations} operations in {sequences} sequences, {failures} kinds of failure",
            seconds / 60,
            seconds % 60
        )
    }

    /// Plays one sequence after the other.
    fn work(&self, first_seed: u64) {
        while self.has_time() {
            let mut progress = self.progress();
            if self.options.sequences == Some(progress.sequences) || progress.lab_error.is_some() {
                return;
            }
            let seed = first_seed + u64::from(progress.sequences);
            progress.sequences += 1;
            drop(progress);
            match self.play(seed) {
                Ok(tally) => self.progress().tally.add(tally),
                Err(error) => self.progress().lab_error = Some(error),
            }
        }
    }

    fn play(&self, seed: u64) -> Result<Tally, String> {
        let path = self.options.output.join(format!("seed-{seed}.log"));
        let transcript =
            File::create(&path).map_err(|error| format!("{}: {error}", path.display()))?;
        let sequence = Sequence {
            seed,
            programs: &self.programs,
            shapes: &self.options.cluster,
            two_stores: self.options.two_stores,
            length: self.options.length,
        };
        let played = catch_unwind(AssertUnwindSafe(|| {
            sequence.play(&Log {
                run: self,
                seed,
                transcript,
            })
        }));
        let played = played
            .map_err(|_| format!("seed {seed}: the lab has failed; see {}", path.display()))?;
        played.ok_or_else(|| "no lab can start here".into())
    }

    fn shorten(&self, failure: &Failure, file: &Path) {
        let replay = |it: &Failure| {
            Failure::replay(&it.to_string(), &self.programs, Some(&it.violation))
                .inspect_err(|error| say(error))
                .ok()?
        };
        let result = match cut_down(failure, self.options.replays, replay) {
            Some(short) => {
                save(&short, file);
                format!(
                    "fails again, with {} of {} steps",
                    short.length(),
                    failure.length()
                )
            }
            None if self.options.replays == 0 => "not played again".into(),
            None => "has not failed again, and may depend on timing".into(),
        };
        say(&format!(
            "{}: {result}\n  {}",
            file.display(),
            failure.violation
        ));
    }

    fn in_each_lab(&self, work: impl Fn() + Sync) {
        std::thread::scope(|scope| (0..self.options.labs).for_each(|_| _ = scope.spawn(&work)));
    }
}

fn run(options: &Options) -> Result<bool, String> {
    let programs = player::find_programs(&options.programs)?;
    let run = Run {
        options,
        programs,
        begun: Instant::now(),
        progress: Mutex::default(),
    };
    if let Some(file) = &options.cut_down {
        let named = |error: String| format!("{}: {error}", file.display());
        let text = fs::read_to_string(file).map_err(|error| named(error.to_string()))?;
        let failure = Failure::replay(&text, &run.programs, None).map_err(named)?;
        run.shorten(
            &failure.ok_or_else(|| named("no check fails".into()))?,
            &file.with_extension("short.txt"),
        );
        return Ok(false);
    }
    fs::create_dir_all(&options.output)
        .map_err(|error| format!("{}: {error}", options.output.display()))?;
    let seed = options.seed.unwrap_or_else(|| fastrand::u32(..));
    say(&format!(
        "--seed {seed}; the transcripts are in {}",
        options.output.display()
    ));
    run.in_each_lab(|| run.work(seed.into()));
    let progress = run.progress();
    say(&format!("\n{}\n{}", progress.tally, run.summary(&progress)));
    let failures = Mutex::new(progress.failures.values());
    let next = || failures.lock().ok()?.next();
    run.in_each_lab(|| {
        std::iter::from_fn(next).for_each(|(failure, file)| run.shorten(failure, file))
    });
    progress
        .lab_error
        .clone()
        .map_or(Ok(progress.failures.is_empty()), Err)
}

fn main() -> ExitCode {
    match run(&Options::parse()) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(message) => {
            eprintln!("random-operations: {message}");
            ExitCode::from(2)
        }
    }
}
