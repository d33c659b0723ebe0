//! `failover watch`: shows all stores on one screen, and updates it.

mod share;
#[cfg(test)]
mod tests;
mod view;

use std::fs::File;
use std::io::{BufRead, BufReader, IsTerminal};
use std::os::fd::AsFd;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::thread;
use std::time::{Duration, Instant};

use ha_failover::watch::{Look, Picture};
use ha_failover::{Error, ErrorKind, Result};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use ratatui::DefaultTerminal;
use ratatui::crossterm::event::{self, Event, KeyCode, KeyEventKind, KeyModifiers};
use serde_json::json;
use tools::exit;

use crate::cli::{Cli, Watch};
use crate::output::Output;
use view::{Choice, Page, draw};

/// How often the keyboard is read, and the minimum time between two updates of
/// the screen.
const TICK: Duration = Duration::from_millis(100);
/// If reading the state takes longer than this, the screen says so.
const SILENT: Duration = Duration::from_secs(3);
/// How long `--once` waits for the other nodes.
const ONCE: Duration = Duration::from_secs(25);

/// Shows the state until the user quits; with `--once` one time, or as lines if
/// there is no terminal.
pub(crate) fn run(cli: &Cli, watch: &Watch, looks: Receiver<Look>) -> Result<u8> {
    let output = Output::new(cli.json, None);
    if let Some(socket) = &watch.socket {
        return share::share(&looks, socket).map(|()| exit::DONE);
    }
    if watch.once {
        return once(&looks, &output);
    }
    if cli.json || !std::io::stdout().is_terminal() {
        return lines(&looks, &output);
    }
    let choice = Choice {
        ascii: watch.ascii || !utf8(),
        plain: std::env::var_os("NO_COLOR").is_some_and(|v| !v.is_empty()),
        actions: watch.allow_actions,
        ..Choice::default()
    };
    let mut screen = Screen {
        looks,
        choice,
        picture: Picture::default(),
        heard: Instant::now(),
        program: Arc::new(Program::of(cli)),
        answer: None,
    };
    screen.run()
}

/// Whether the locale allows more than ASCII.
fn utf8() -> bool {
    let set = ["LC_ALL", "LC_CTYPE", "LANG"].iter();
    let first = set
        .filter_map(|name| std::env::var(name).ok())
        .find(|v| !v.is_empty());
    first.is_some_and(|v| {
        let v = v.to_ascii_lowercase();
        v.contains("utf-8") || v.contains("utf8")
    })
}

/// The pictures in a file that `watch --json` wrote, one per second; or only
/// the last one.
pub(crate) fn replay(file: &Path, once: bool) -> Result<Receiver<Look>> {
    let fail = |what: String| {
        Error::new(ErrorKind::Usage, format!("{}: {what}", file.display()))
            .remedy("name a file that `failover --json watch` has written")
    };
    let reader = BufReader::new(File::open(file).map_err(|e| fail(e.to_string()))?);
    let mut pictures = Vec::new();
    for (n, line) in reader.lines().enumerate() {
        let line = line.map_err(|e| fail(e.to_string()))?;
        let picture: Picture =
            serde_json::from_str(&line).map_err(|e| fail(format!("line {}: {e}", n + 1)))?;
        pictures.push(picture);
    }
    if pictures.is_empty() {
        return Err(fail("it is empty".into()));
    }
    if once {
        pictures.drain(..pictures.len() - 1);
    }
    let (sender, receiver) = channel();
    thread::spawn(move || {
        for picture in pictures {
            let look = Look {
                picture: Ok(picture),
                whole: true,
            };
            if sender.send(look).is_err() {
                return;
            }
            thread::sleep(Duration::from_secs(1));
        }
    });
    Ok(receiver)
}

/// The first picture with the answers of the other nodes.
fn once(looks: &Receiver<Look>, output: &Output) -> Result<u8> {
    let begun = Instant::now();
    let mut last = None;
    loop {
        match looks.recv_timeout(ONCE.saturating_sub(begun.elapsed())) {
            Ok(Look { picture, whole }) => {
                let picture = picture?;
                if whole {
                    return Ok(tell(&picture, output));
                }
                last = Some(picture);
            }
            Err(_) => {
                return match last {
                    Some(picture) => Ok(tell(&picture, output)),
                    None => Err(silent(begun.elapsed())),
                };
            }
        }
    }
}

fn silent(since: Duration) -> Error {
    let text = format!("no answer from this node for {} s", since.as_secs());
    Error::new(ErrorKind::Observe, text)
        .remedy("something hangs in the kernel: look at its log (dmesg)")
}

fn tell(picture: &Picture, output: &Output) -> u8 {
    output.json(&json!(picture));
    for store in &picture.stores {
        output.say(&store.overview.to_string());
    }
    picture.exit()
}

/// Prints each change as a line, for a pipe or a log, as long as somebody reads.
fn lines(looks: &Receiver<Look>, output: &Output) -> Result<u8> {
    let mut told: Option<Picture> = None;
    let mut exit = exit::DONE;
    while !reader_is_gone() {
        let Look { picture, whole } = match looks.recv_timeout(TICK) {
            Ok(look) => look,
            Err(RecvTimeoutError::Timeout) => continue,
            Err(RecvTimeoutError::Disconnected) => break,
        };
        let picture = picture?;
        exit = picture.exit();
        if !whole || told.as_ref().is_some_and(|told| told.tells(&picture)) {
            continue;
        }
        output.json(&json!(picture));
        match &told {
            None => picture
                .stores
                .iter()
                .for_each(|s| output.say(&s.overview.summary)),
            Some(told) => {
                // The list drops its oldest entry.
                let last = told.events.last();
                let known = last.and_then(|l| picture.events.iter().rposition(|e| e == l));
                let new = known.map_or(0, |at| at + 1);
                picture.events[new..].iter().for_each(|e| output.say(e));
            }
        }
        told = Some(picture);
    }
    Ok(exit)
}

/// A write would show it too, but the next change may be days away.
fn reader_is_gone() -> bool {
    let out = std::io::stdout();
    // With no event asked for, only an error or a hang-up is reported.
    let mut asked = [PollFd::new(out.as_fd(), PollFlags::empty())];
    poll(&mut asked, PollTimeout::ZERO) == Ok(1)
}

/// This program, to run its other commands.
struct Program {
    path: std::path::PathBuf,
    options: Vec<std::ffi::OsString>,
}

impl Program {
    fn of(cli: &Cli) -> Self {
        let mut options = vec!["--placement".into(), cli.placement.clone().into()];
        if let Some(node) = &cli.node {
            options.extend(["--node".into(), node.into()]);
        }
        Program {
            path: std::env::current_exe().unwrap_or_else(|_| "failover".into()),
            options,
        }
    }

    fn command(&self, arguments: &[impl AsRef<std::ffi::OsStr>]) -> Command {
        let mut command = Command::new(&self.path);
        command.args(&self.options).args(arguments);
        command
    }

    /// The output of a command that changes nothing.
    fn says(&self, arguments: &[String]) -> String {
        match self.command(arguments).stdin(Stdio::null()).output() {
            Ok(output) => [output.stdout, output.stderr]
                .iter()
                .map(|bytes| String::from_utf8_lossy(bytes))
                .collect(),
            Err(e) => e.to_string(),
        }
    }
}

struct Screen {
    looks: Receiver<Look>,
    choice: Choice,
    picture: Picture,
    /// When the last picture came.
    heard: Instant,
    program: Arc<Program>,
    /// Receives the text of the shown page.
    answer: Option<Receiver<String>>,
}

impl Screen {
    fn run(&mut self) -> Result<u8> {
        let ends = Arc::new(AtomicBool::new(false));
        for signal in [signal_hook::consts::SIGTERM, signal_hook::consts::SIGHUP] {
            // Only fails for signals that cannot be caught.
            let _ = signal_hook::flag::register(signal, Arc::clone(&ends));
        }
        let fail = |e: std::io::Error| {
            Error::new(
                ErrorKind::Usage,
                format!("the terminal cannot be used: {e}"),
            )
            .remedy("`failover status` needs none")
        };
        let mut terminal = ratatui::try_init().map_err(fail)?;
        let ended = self.watch(&mut terminal, &ends);
        ratatui::restore();
        ended.map_err(fail)?;
        Ok(self.picture.exit())
    }

    fn watch(&mut self, terminal: &mut DefaultTerminal, ends: &AtomicBool) -> std::io::Result<()> {
        let mut drawn = None;
        while !ends.load(Ordering::Relaxed) {
            self.hear();
            // Once per second even without changes, to update the age of old
            // data.
            let now = (
                self.heard,
                self.heard.elapsed().as_secs(),
                self.answer.is_some(),
            );
            if drawn != Some(now) {
                terminal.draw(|frame| draw(frame, &self.picture, &self.choice))?;
                drawn = Some(now);
            }
            if !event::poll(TICK)? {
                continue;
            }
            drawn = None;
            if let Event::Key(key) = event::read()?
                && key.kind == KeyEventKind::Press
            {
                let control = key.modifiers.contains(KeyModifiers::CONTROL);
                match key.code {
                    KeyCode::Char('c') if control => return Ok(()),
                    KeyCode::Char('z') if control => {
                        ratatui::restore();
                        let _ = nix::sys::signal::raise(nix::sys::signal::Signal::SIGTSTP);
                        *terminal = ratatui::try_init()?;
                    }
                    code if self.choice.asks.is_some() => self.typed(code, terminal)?,
                    code if self.choice.filters => self.filter(code),
                    KeyCode::Char('q') => return Ok(()),
                    code => self.key(code, terminal.size()?.width.into()),
                }
            }
        }
        Ok(())
    }

    /// Takes the newest picture, and a requested text.
    fn hear(&mut self) {
        if let Some(text) = self.answer.as_ref().and_then(|a| a.try_recv().ok()) {
            self.answer = None;
            if let Some(page) = &mut self.choice.page {
                page.text = text;
            }
        }
        loop {
            match self.looks.recv_timeout(Duration::ZERO) {
                Ok(Look { picture, .. }) => {
                    self.heard = Instant::now();
                    match picture {
                        Ok(picture) => self.picture = picture,
                        Err(e) => self.picture.trouble = Some(e.chain()),
                    }
                }
                Err(RecvTimeoutError::Timeout) => break,
                Err(RecvTimeoutError::Disconnected) => return,
            }
        }
        if self.heard.elapsed() > SILENT {
            self.picture.trouble = Some(silent(self.heard.elapsed()).chain());
        }
    }

    /// Shows the output of commands when they have finished; they may wait for
    /// a lost node.
    fn ask(&mut self, title: String, commands: Vec<Vec<String>>) {
        let (sender, receiver) = channel();
        let program = Arc::clone(&self.program);
        thread::spawn(move || {
            // The page may have been closed.
            let _ = sender.send(commands.iter().map(|c| program.says(c)).collect());
        });
        self.answer = Some(receiver);
        self.choice.page = Some(Page::new(title, "asking…".into()));
    }

    fn key(&mut self, code: KeyCode, width: usize) {
        let chosen = self.choice.chosen(&self.picture);
        let chosen = chosen.map(|s| (s.overview.resource.clone(), s.overview.nodes.clone()));
        if let Some(page) = &mut self.choice.page {
            match code {
                KeyCode::Char(' ') | KeyCode::PageDown => page.go(10, width),
                KeyCode::Down | KeyCode::Char('j') => page.go(1, width),
                KeyCode::Up | KeyCode::Char('k') => page.go(-1, width),
                KeyCode::PageUp => page.go(-10, width),
                _ => (self.choice.page, self.answer) = (None, None),
            }
            return;
        }
        let words = |words: &[&str]| words.iter().map(ToString::to_string).collect();
        match (code, chosen) {
            (KeyCode::Char('?'), _) => {
                self.choice.page = Some(Page::new("Keys".into(), self.choice.help()));
            }
            (KeyCode::Char('/'), _) => self.choice.filters = true,
            (KeyCode::Esc, _) => self.choice.filter.clear(),
            (KeyCode::Char('e'), _) => {
                let events: Vec<_> = self.picture.events.iter().rev().cloned().collect();
                let title = format!("{} changes were seen, the newest first", events.len());
                self.choice.page = Some(Page::new(title, events.join("\n")));
            }
            (KeyCode::Enter, Some((name, _))) => {
                self.ask(name.clone(), vec![words(&["status", &name])]);
            }
            (KeyCode::Char('f'), _) => self.choice.faults = !self.choice.faults,
            (KeyCode::Down | KeyCode::Char('j'), _) => self.choice.go(&self.picture, true),
            (KeyCode::Up | KeyCode::Char('k'), _) => self.choice.go(&self.picture, false),
            (KeyCode::Char('w'), Some((name, nodes))) => {
                let all = nodes.keys().map(|n| words(&["why", &name, n]));
                self.ask(format!("Why not {name}?"), all.collect());
            }
            (KeyCode::Char('p'), Some((name, _))) => {
                let plan = words(&["plan", "switch", &name]);
                self.ask(format!("A move of {name}"), vec![plan]);
            }
            (KeyCode::Char('h'), Some((name, _))) => {
                let history = words(&["history", &name]);
                self.ask(
                    format!("What was done with {name} on this node"),
                    vec![history],
                );
            }
            (KeyCode::Char('s'), Some((name, _))) if self.choice.actions => {
                let plan = words(&["plan", "switch", &name]);
                self.ask(format!("A move stops {name} for a moment"), vec![plan]);
                self.choice.asks = Some((name, String::new()));
            }
            _ => {}
        }
    }

    /// Handles a key while the user types a filter.
    fn filter(&mut self, code: KeyCode) {
        match code {
            KeyCode::Char(letter) => self.choice.filter.push(letter),
            KeyCode::Backspace => drop(self.choice.filter.pop()),
            KeyCode::Esc => (self.choice.filter, self.choice.filters) = (String::new(), false),
            _ => self.choice.filters = false,
        }
    }

    /// Handles a key while the user types the name of a store.
    fn typed(&mut self, code: KeyCode, terminal: &mut DefaultTerminal) -> std::io::Result<()> {
        let Some((_, typed)) = &mut self.choice.asks else {
            return Ok(());
        };
        match code {
            KeyCode::Char(letter) => typed.push(letter),
            KeyCode::Backspace => drop(typed.pop()),
            KeyCode::Up | KeyCode::Down | KeyCode::PageUp | KeyCode::PageDown => {
                self.key(code, terminal.size()?.width.into());
            }
            _ => {
                (self.choice.page, self.answer) = (None, None);
                if let Some((name, typed)) = self.choice.asks.take()
                    && code == KeyCode::Enter
                    && name == typed
                {
                    ratatui::restore();
                    let status = self.program.command(&["switch", &name]).status();
                    if let Err(e) = status {
                        tools::complain(&format!("failover: {e}"));
                    }
                    tools::complain("(press Enter)");
                    let _ = std::io::stdin().read_line(&mut String::new());
                    *terminal = ratatui::try_init()?;
                }
            }
        }
        Ok(())
    }
}
