//! Manual pages: generated from the command-line definitions, or taken from `man/`.

use std::ffi::OsString;
use std::io;
use std::path::Path;
use std::process::ExitCode;

use clap::Command;
use clap_mangen::Man;
use node_ops::files::Replacement;

use crate::{complain, exit};

/// The file name and text of a static page. `@DATE@` and the placeholders for example files are replaced.
pub type Page = (&'static str, &'static str);

/// The static pages: file formats, concepts and `failover-statusd`.
pub const PAGES: [Page; 7] = [
    (
        "ha-failover-faults.7",
        include_str!("../man/ha-failover-faults.7"),
    ),
    ("ha-failover.7", include_str!("../man/ha-failover.7")),
    (
        "ha-failover-placement.5",
        include_str!("../man/ha-failover-placement.5"),
    ),
    (
        "ha-failover-handlers.5",
        include_str!("../man/ha-failover-handlers.5"),
    ),
    (
        "ha-failover-backup.5",
        include_str!("../man/ha-failover-backup.5"),
    ),
    (
        "ha-failover-notify.5",
        include_str!("../../statusd/man/ha-failover-notify.5"),
    ),
    (
        "failover-statusd.8",
        include_str!("../../statusd/man/failover-statusd.8"),
    ),
];

/// Files with every key.
const EXAMPLES: [(&str, &str); 3] = [
    (
        "@EXAMPLE@\n",
        include_str!("../../ha-failover/examples/placement.toml"),
    ),
    ("@BACKUP@\n", include_str!("../debian/backup.conf")),
    ("@NOTIFY@\n", include_str!("../../statusd/notify.toml")),
];

const SEE_ALSO: [&str; 9] = [
    "failover(8)",
    "failover-agent(8)",
    "doctor(8)",
    "backup(8)",
    "ha-failover-backup(5)",
    "ha-failover-placement(5)",
    "ha-failover-handlers(5)",
    "ha-failover(7)",
    "ha-failover-faults(7)",
];

/// Writes the manual pages of a program, one for each of its commands, and `others`. They have the date of
/// `SOURCE_DATE_EPOCH`.
pub(crate) fn write_pages(program: Command, others: &[Page], arguments: &[OsString]) -> ExitCode {
    let [directory] = arguments else {
        complain(&format!("usage: {} --man-pages DIR", program.get_name()));
        return ExitCode::from(exit::USAGE);
    };
    let directory = Path::new(directory);
    let written = node_ops::files::make_dirs(directory, 0o755)
        .map_err(|e| e.to_string())
        .and_then(|()| write_all(program, others, directory));
    match written {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            complain(&error);
            ExitCode::from(exit::ERROR)
        }
    }
}

fn write_all(program: Command, others: &[Page], into: &Path) -> Result<(), String> {
    let epoch = std::env::var("SOURCE_DATE_EPOCH").ok();
    let epoch = epoch.and_then(|text| text.parse().ok());
    let date = epoch.and_then(|seconds| jiff::Timestamp::from_second(seconds).ok());
    let date = date.unwrap_or_else(jiff::Timestamp::now);
    let mut program = program.disable_help_subcommand(true);
    program.build();
    write_program(
        &program,
        &program,
        into,
        &date.strftime("%Y-%m-%d").to_string(),
    )?;
    let date = date.strftime("%B %-d, %Y").to_string();
    for (name, text) in others {
        let text = text.replace("@DATE@", &date);
        let text = EXAMPLES.iter().fold(text, |text, (mark, example)| {
            text.replace(mark, &literal(example))
        });
        write(&into.join(name), text.as_bytes())?;
    }
    Ok(())
}

fn write(path: &Path, text: &[u8]) -> Result<(), String> {
    let mut file = Replacement::of(path)
        .map_err(|e| e.to_string())?
        .mode(0o644);
    file.write(text).map_err(|e| e.to_string())?;
    file.commit().map_err(|e| e.to_string())
}

fn write_program(
    program: &Command,
    command: &Command,
    into: &Path,
    date: &str,
) -> Result<(), String> {
    // `plan` takes the commands of which there are pages already.
    if command.get_name() != "plan" {
        for command in command.get_subcommands().filter(|c| !c.is_hide_set()) {
            write_program(program, command, into, date)?;
        }
    }
    let name = command.get_display_name().unwrap_or(command.get_name());
    let man = Man::new(command.clone())
        .title(name.to_uppercase())
        .section("8")
        .date(date)
        .source(format!("ha-failover {}", env!("CARGO_PKG_VERSION")))
        .manual("ha-failover");
    let text = text(program, command, &man).map_err(|e| e.to_string())?;
    write(&into.join(man.get_filename()), &text)
}

/// What follows the options, in parts. A command without them has the exit statuses of its program, and its examples there.
fn after(program: &Command, command: &Command) -> Vec<String> {
    let parts = |of: &Command| -> Vec<String> {
        let text = of.get_after_help().map(ToString::to_string);
        text.iter()
            .flat_map(|text| text.split("\n\n"))
            .map(str::to_owned)
            .collect()
    };
    let (mut own, common) = (parts(command), parts(program));
    let call = format!(
        "  {} ",
        command.get_bin_name().unwrap_or(command.get_name())
    );
    // A nested command has its examples in its parent.
    let parents = (program.get_subcommands()).filter(|it| it.has_subcommands());
    let sources = Vec::from_iter(common.iter().cloned().chain(parents.flat_map(parts)));
    let examples = sources.iter().flat_map(|part| part.lines());
    let examples = examples.filter(|line| format!("{line} ").starts_with(&call));
    let examples: String = examples.flat_map(|line| ["\n", line]).collect();
    if !examples.is_empty() && !own.iter().any(|part| part.starts_with("Example")) {
        own.push(format!("Example:{examples}"));
    }
    let is_exit = |part: &String| part.starts_with("Exit status");
    if !own.iter().any(is_exit) {
        own.extend(common.into_iter().filter(is_exit));
    }
    own
}

fn text(program: &Command, command: &Command, man: &Man) -> io::Result<Vec<u8>> {
    let mut text = Vec::new();
    man.render_title(&mut text)?;
    man.render_name_section(&mut text)?;
    man.render_synopsis_section(&mut text)?;
    man.render_description_section(&mut text)?;
    man.render_options_section(&mut text)?;
    if command.get_subcommands().any(|c| !c.is_hide_set()) {
        man.render_subcommands_section(&mut text)?;
    }
    for part in &after(program, command) {
        let title = match part {
            part if part.starts_with("Exit status") => "EXIT STATUS",
            part if part.starts_with("Example") => "EXAMPLES",
            _ => "NOTES",
        };
        text.extend(format!(".SH \"{title}\"\n.nf\n{}.fi\n", literal(part)).bytes());
    }
    let see = SEE_ALSO.iter().filter(|page| {
        let (page, _) = page.split_once('(').unwrap_or((page, ""));
        Some(page) != command.get_display_name() && page != command.get_name()
    });
    let see: Vec<_> = see.copied().collect();
    text.extend(
        format!(
            ".SH \"SEE ALSO\"\n{}\n",
            literal(&see.join(", ")).trim_end()
        )
        .bytes(),
    );
    // What clap_mangen leaves at the ends of lines, and breaks beside an empty line.
    let text = String::from_utf8_lossy(&text).into_owned();
    let lines: Vec<_> = text.lines().map(str::trim_end).collect();
    let space = |at: Option<usize>| at.and_then(|at| lines.get(at)) == Some(&"");
    let kept = lines
        .iter()
        .enumerate()
        .filter(|(n, line)| **line != ".br" || !(space(n.checked_sub(1)) || space(Some(n + 1))));
    let text: String = kept.map(|(_, line)| format!("{line}\n")).collect();
    Ok(text.into_bytes())
}

/// Text whose lines stay as they are.
fn literal(text: &str) -> String {
    let line = |line: &str| {
        let line = line
            .replace('\\', "\\e")
            .replace('-', "\\-")
            .replace('\'', "\\(aq");
        let line = line.replace('`', "\\(ga");
        let control = if line.starts_with('.') { "\\&" } else { "" };
        format!("{control}{line}\n")
    };
    text.lines().map(line).collect()
}
