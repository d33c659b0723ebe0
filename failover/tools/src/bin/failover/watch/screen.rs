//! The terminal and keyboard of the live view.

use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::thread;
use std::time::{Duration, Instant};

use bounded_read::Limit;
use ha_failover::watch::{Snapshot, Update};
use ha_failover::{Error, ErrorKind, Result};
use ratatui::DefaultTerminal;
use ratatui::crossterm::event::{self, Event, KeyCode, KeyEventKind, KeyModifiers};

use super::view::{Page, ViewState, draw};
use super::{TICK, stalled};
use crate::cli::{Cli, Watch};

/// If reading the state takes longer than this, the screen output so.
const STALE_AFTER: Duration = Duration::from_secs(3);

/// Shows the updates until the user quits.
pub(super) fn run(cli: &Cli, watch: &Watch, updates: Receiver<Update>) -> Result<u8> {
    let ui = ViewState {
        ascii: watch.ascii || !utf8(),
        plain: std::env::var_os("NO_COLOR").is_some_and(|v| !v.is_empty()),
        actions: watch.allow_actions,
        ..ViewState::default()
    };
    let mut screen = Screen {
        updates,
        ui,
        snapshot: Snapshot::default(),
        updated_at: Instant::now(),
        program: Arc::new(Program::of(cli)),
        page_text: None,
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
    fn output(&self, arguments: &[String]) -> String {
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
    updates: Receiver<Update>,
    ui: ViewState,
    snapshot: Snapshot,
    /// When the last snapshot came.
    updated_at: Instant,
    program: Arc<Program>,
    /// Receives the text of the shown page.
    page_text: Option<Receiver<String>>,
}

impl Screen {
    fn run(&mut self) -> Result<u8> {
        let terminated = Arc::new(AtomicBool::new(false));
        for signal in [signal_hook::consts::SIGTERM, signal_hook::consts::SIGHUP] {
            // Only fails for signals that cannot be caught.
            let _ = signal_hook::flag::register(signal, Arc::clone(&terminated));
        }
        let fail = |e: std::io::Error| {
            Error::new(
                ErrorKind::Usage,
                format!("the terminal cannot be used: {e}"),
            )
            .remedy("use `failover status`, which needs no terminal")
        };
        let mut terminal = ratatui::try_init().map_err(fail)?;
        let ended = self.watch(&mut terminal, &terminated);
        ratatui::restore();
        ended.map_err(fail)?;
        Ok(self.snapshot.exit())
    }

    fn watch(
        &mut self,
        terminal: &mut DefaultTerminal,
        terminated: &AtomicBool,
    ) -> std::io::Result<()> {
        let mut drawn = None;
        while !terminated.load(Ordering::Relaxed) {
            self.receive();
            // Once per second even without changes, to update the age of old
            // data.
            let now = (
                self.updated_at,
                self.updated_at.elapsed().as_secs(),
                self.page_text.is_some(),
            );
            if drawn != Some(now) {
                terminal.draw(|frame| draw(frame, &self.snapshot, &self.ui))?;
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
                    code if self.ui.confirming.is_some() => self.typed(code, terminal)?,
                    code if self.ui.editing_filter => self.filter(code),
                    KeyCode::Char('q') => return Ok(()),
                    code => self.key(code, terminal.size()?.width.into()),
                }
            }
        }
        Ok(())
    }

    /// Takes the newest snapshot, and a requested text.
    fn receive(&mut self) {
        if let Some(text) = self.page_text.as_ref().and_then(|a| a.try_recv().ok()) {
            self.page_text = None;
            if let Some(page) = &mut self.ui.page {
                page.text = text;
            }
        }
        loop {
            match self.updates.recv_timeout(Duration::ZERO) {
                Ok(Update {
                    picture: snapshot, ..
                }) => {
                    self.updated_at = Instant::now();
                    match snapshot {
                        Ok(snapshot) => self.snapshot = snapshot,
                        Err(e) => self.snapshot.trouble = Some(e.chain()),
                    }
                }
                Err(RecvTimeoutError::Timeout) => break,
                Err(RecvTimeoutError::Disconnected) => return,
            }
        }
        if self.updated_at.elapsed() > STALE_AFTER {
            self.snapshot.trouble = Some(stalled(self.updated_at.elapsed()).chain());
        }
    }

    /// Shows the output of commands when they have finished; they may wait for
    /// a lost node.
    fn show_output(&mut self, title: String, commands: Vec<Vec<String>>) {
        let (sender, receiver) = channel();
        let program = Arc::clone(&self.program);
        thread::spawn(move || {
            // The page may have been closed.
            let _ = sender.send(commands.iter().map(|c| program.output(c)).collect());
        });
        self.page_text = Some(receiver);
        self.ui.page = Some(Page::new(title, "loading...".into()));
    }

    fn key(&mut self, code: KeyCode, width: usize) {
        let selected = self.ui.selected(&self.snapshot);
        let selected = selected.map(|s| (s.overview.resource.clone(), s.overview.nodes.clone()));
        if let Some(page) = &mut self.ui.page {
            match code {
                KeyCode::Char(' ') | KeyCode::PageDown => page.go(10, width),
                KeyCode::Down | KeyCode::Char('j') => page.go(1, width),
                KeyCode::Up | KeyCode::Char('k') => page.go(-1, width),
                KeyCode::PageUp => page.go(-10, width),
                _ => (self.ui.page, self.page_text) = (None, None),
            }
            return;
        }
        let words = |words: &[&str]| words.iter().map(ToString::to_string).collect();
        match (code, selected) {
            (KeyCode::Char('?'), _) => {
                self.ui.page = Some(Page::new("Keys".into(), self.ui.help()));
            }
            (KeyCode::Char('/'), _) => self.ui.editing_filter = true,
            (KeyCode::Esc, _) => self.ui.filter.clear(),
            (KeyCode::Char('e'), _) => {
                let events: Vec<_> = self.snapshot.events.iter().rev().cloned().collect();
                let title = format!("{} events, newest first", events.len());
                self.ui.page = Some(Page::new(title, events.join("\n")));
            }
            (KeyCode::Enter, Some((name, _))) => {
                self.show_output(name.clone(), vec![words(&["status", &name])]);
            }
            (KeyCode::Char('f'), _) => self.ui.problems_only = !self.ui.problems_only,
            (KeyCode::Down | KeyCode::Char('j'), _) => self.ui.go(&self.snapshot, true),
            (KeyCode::Up | KeyCode::Char('k'), _) => self.ui.go(&self.snapshot, false),
            (KeyCode::Char('w'), Some((name, nodes))) => {
                let all = nodes.keys().map(|n| words(&["why", &name, n]));
                self.show_output(format!("Takeover readiness for {name}"), all.collect());
            }
            (KeyCode::Char('p'), Some((name, _))) => {
                let plan = words(&["plan", "switch", &name]);
                self.show_output(format!("Switchover plan for {name}"), vec![plan]);
            }
            (KeyCode::Char('h'), Some((name, _))) => {
                let history = words(&["history", &name]);
                self.show_output(format!("History of {name} on this node"), vec![history]);
            }
            (KeyCode::Char('s'), Some((name, _))) if self.ui.actions => {
                let plan = words(&["plan", "switch", &name]);
                self.show_output(
                    format!("A switchover restarts the containers of {name}"),
                    vec![plan],
                );
                self.ui.confirming = Some((name, String::new()));
            }
            _ => {}
        }
    }

    /// Handles a key while the user types a filter.
    fn filter(&mut self, code: KeyCode) {
        match code {
            KeyCode::Char(letter) => self.ui.filter.push(letter),
            KeyCode::Backspace => drop(self.ui.filter.pop()),
            KeyCode::Esc => (self.ui.filter, self.ui.editing_filter) = (String::new(), false),
            _ => self.ui.editing_filter = false,
        }
    }

    /// Handles a key while the user types the name of a store.
    fn typed(&mut self, code: KeyCode, terminal: &mut DefaultTerminal) -> std::io::Result<()> {
        let Some((_, typed)) = &mut self.ui.confirming else {
            return Ok(());
        };
        match code {
            KeyCode::Char(letter) => typed.push(letter),
            KeyCode::Backspace => drop(typed.pop()),
            KeyCode::Up | KeyCode::Down | KeyCode::PageUp | KeyCode::PageDown => {
                self.key(code, terminal.size()?.width.into());
            }
            _ => {
                (self.ui.page, self.page_text) = (None, None);
                if let Some((name, typed)) = self.ui.confirming.take()
                    && code == KeyCode::Enter
                    && name == typed
                {
                    ratatui::restore();
                    let status = self.program.command(&["switch", &name]).status();
                    if let Err(e) = status {
                        tools::complain(&format!("failover: {e}"));
                    }
                    tools::complain("(press Enter)");
                    let _ = bounded_read::read_line(&mut std::io::stdin().lock(), Limit::REQUEST);
                    *terminal = ratatui::try_init()?;
                }
            }
        }
        Ok(())
    }
}
