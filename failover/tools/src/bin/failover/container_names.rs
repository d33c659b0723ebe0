//! Lets each command take a container as `db`, `r0/db` or `r0 db`, by rewriting the command line to the form that it declares.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::{Arg, Command};
use ha_failover::{Error, ErrorKind, Placement, Result};

/// The arguments that name a container when they follow the resource.
const CONTAINER: [&str; 3] = ["container", "containers", "name"];

/// The container argument of a command that takes a resource first.
fn container_argument(command: &Command) -> Option<&Arg> {
    let mut positionals = command.get_positionals();
    positionals.next().filter(|it| it.get_id() == "resource")?;
    (positionals.next()).filter(|it| CONTAINER.contains(&it.get_id().as_str()))
}

/// Adds the other forms to the help of those commands.
pub(crate) fn described(command: Command) -> Command {
    let command = command.mut_subcommands(described);
    if container_argument(&command).is_none() {
        return command;
    }
    command.mut_args(|argument| match argument.get_id() == "resource" {
        true => argument.help(
            "The resource. It can be left out before a container, or be joined to it as in r0/db",
        ),
        false => argument,
    })
}

/// A command line, as far as its options are known.
struct Line<'c> {
    command: &'c Command,
    /// The indexes of the words that are arguments of that subcommand.
    positionals: Vec<usize>,
    placement: PathBuf,
}

impl<'c> Line<'c> {
    fn read(top: &'c Command, arguments: &[OsString]) -> Self {
        let mut line = Line {
            command: top,
            positionals: Vec::new(),
            placement: ha_failover::placement::DEFAULT_PATH.into(),
        };
        let mut commands = vec![top];
        let mut words = arguments.iter().enumerate().skip(1);
        while let Some((at, word)) = words.next().filter(|(_, word)| *word != "--") {
            let word = word.to_string_lossy();
            let is_named = |option: &&Arg| {
                option
                    .get_long()
                    .is_some_and(|long| word.strip_prefix("--") == Some(long))
                    || option
                        .get_short()
                        .is_some_and(|short| word == format!("-{short}"))
            };
            let mut options = commands.iter().flat_map(|it| it.get_arguments());
            if let Some(option) = options
                .find(is_named)
                .filter(|it| it.get_action().takes_values())
            {
                let value = words.next().filter(|_| option.get_id() == "placement");
                line.placement = value.map_or(line.placement, |(_, path)| path.into());
            } else if let Some(path) = word.strip_prefix("--placement=") {
                line.placement = path.into();
            } else if let Some(subcommand) = line.command.find_subcommand(&*word) {
                line.command = subcommand;
                commands.push(subcommand);
            } else if !word.starts_with('-') {
                line.positionals.push(at);
            }
        }
        line
    }
}

/// Leaves a command line that it cannot make sense of to the parser, which explains it.
pub(crate) fn spell_out(top: &Command, mut arguments: Vec<OsString>) -> Result<Vec<OsString>> {
    let Line {
        command,
        positionals,
        placement,
    } = Line::read(top, &arguments);
    let word = |nth: usize| Some(arguments[*positionals.get(nth)?].to_str()?.to_owned());
    let (Some(first), second) = (word(0), word(1)) else {
        return Ok(arguments);
    };
    let at = positionals[0];
    let placement = || Placement::load(&placement).ok();
    if ["shell", "logs"].contains(&command.get_name()) {
        if let Some(name) =
            second.filter(|_| placement().is_some_and(|it| it.resource(&first).is_ok()))
        {
            arguments[at] = format!("{first}/{name}").into();
            arguments.remove(positionals[1]);
        }
        return Ok(arguments);
    }
    let Some(container) = container_argument(command) else {
        return Ok(arguments);
    };
    let required = command.get_positionals().filter(|it| it.is_required_set());
    let (is_required, lacks_one) = (
        container.is_required_set(),
        required.count() == positionals.len() + 1,
    );
    let resource = match first.split_once('/') {
        Some((resource, name)) if !resource.is_empty() && !name.is_empty() => {
            arguments[at] = name.into();
            Some(resource.to_owned())
        }
        None if lacks_one || !is_required => match placement() {
            Some(placement) => store_of(&placement, &first, is_required)?,
            None => None,
        },
        _ => None,
    };
    let Some(resource) = resource else {
        return Ok(arguments);
    };
    // `restore` takes several containers of one store.
    for &other in positionals[1..]
        .iter()
        .filter(|_| container.get_id() == "containers")
    {
        let name = arguments[other]
            .to_str()
            .and_then(|it| it.strip_prefix(&resource)?.strip_prefix('/'));
        arguments[other] = name.map_or_else(|| arguments[other].clone(), Into::into);
    }
    arguments.insert(at, resource.into());
    Ok(arguments)
}

/// The store of the container `name`; `None` if that names a store instead.
fn store_of(placement: &Placement, name: &str, needs_container: bool) -> Result<Option<String>> {
    let all = Vec::from_iter(placement.resources.iter());
    let mut stores = all.clone();
    stores.retain(|store| store.containers.iter().any(|it| it.name == name));
    if placement.resource(name).is_ok() && (stores.is_empty() || !needs_container) {
        return Ok(None);
    }
    // A new container, or one that has left the placement.
    let (stores, problem) = match stores.is_empty() {
        true => (
            all,
            format!("the placement has no container or resource `{name}`"),
        ),
        false => (stores, format!("several stores have a container `{name}`")),
    };
    if let [only] = stores[..] {
        return Ok(Some(only.name.clone()));
    }
    let choices = Vec::from_iter(stores.iter().map(|it| format!("{}/{name}", it.name)));
    Err(Error::new(ErrorKind::Usage, problem)
        .remedy(format!("name one of: {}", choices.join(", "))))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    const PLACEMENT: &str = "version = 1
        [[resource]]
        name = 'r0'
        mount = '/s0'
        lxcpath = '/s0/c'
        owner = 'a'
        nodes = { a.address = '10.0.0.1', b.address = '10.0.0.2' }
        container = [{ name = 'db' }, { name = 'r0' }]
        [[resource]]
        name = 'r1'
        mount = '/s1'
        lxcpath = '/s1/c'
        owner = 'a'
        nodes = { a.address = '10.0.0.1', b.address = '10.0.0.2' }
        container = [{ name = 'web' }]";

    #[test]
    fn each_form_of_a_container_becomes_the_one_that_the_command_declares() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, PLACEMENT).unwrap();
        let spelled = |line: &str| {
            let before = ["failover", "--placement", file.path().to_str().unwrap()];
            let words = before.into_iter().chain(line.split(' ')).map(Into::into);
            let words = spell_out(&crate::help::command(), words.collect()).ok()?;
            words[3..].join(" ".as_ref()).into_string().ok()
        };
        for (given, declared) in [
            ("restart web", "restart r1 web"),
            ("restart r0", "restart r0 r0"),
            ("restart r1", "restart r1"),
            (
                "--reason db plan stop-container r1/web",
                "--reason db plan stop-container r1 web",
            ),
            (
                "set-container --memory 1G db",
                "set-container --memory 1G r0 db",
            ),
            ("rollback db monday", "rollback r0 db monday"),
            ("rollback r0 db monday", "rollback r0 db monday"),
            ("clone db copy", "clone r0 db copy"),
            (
                "move-container web --to r0",
                "move-container r1 web --to r0",
            ),
            (
                "create-container r1/new -t x -- a b",
                "create-container r1 new -t x -- a b",
            ),
            ("restore r0", "restore r0"),
            ("restore r0/db r0/old", "restore r0 db old"),
            ("snapshots web", "snapshots r1 web"),
            ("shell r0 db -- ls r0", "shell r0/db -- ls r0"),
            ("logs -n 5 db", "logs -n 5 db"),
            ("stop db", "stop db"),
        ] {
            assert_eq!(spelled(given).as_deref(), Some(declared));
        }
        assert_eq!(spelled("create-container new -t x"), None);
    }
}
