//! A minimal OCF resource agent.
//!
//! `OCF_RESKEY_resource=r0 resource_agent validate-all` checks the placement and exits with 0. The
//! other actions need root, and change DRBD, the containers and Pacemaker's constraints.

use std::process::{Command, ExitCode};
use std::{env, io};

use ha_failover::Event;
use ha_failover::operate::Guard;
use ha_pacemaker::ocf::{self, Action, Host, Parameters, code};

struct Console;

impl Host for Console {
    fn event(&self, event: &Event) {
        println!("{event}");
    }

    fn warning(&self, text: &str) {
        eprintln!("{text}");
    }

    fn exit_reason(&self, text: &str) {
        eprintln!("ocf-exit-reason:{}", text.replace('\n', "; "));
    }

    fn own_command(&self) -> io::Result<Command> {
        env::current_exe().map(Command::new)
    }
}

fn main() -> ExitCode {
    let name = env::args().nth(1).unwrap_or_default();
    if name == "meta-data" {
        println!("{}", ocf::META_DATA);
        return code::SUCCESS.into();
    }
    let Some(action) = Action::from_name(&name) else {
        return code::UNIMPLEMENTED.into();
    };
    let parameters = Parameters::from_variables(|name| env::var(name).ok());
    let result = ocf::run(action, &parameters, &Guard::default(), &Console);
    ExitCode::from(result.unwrap_or_else(|error| {
        Console.exit_reason(&error.to_string());
        code::for_error(&error)
    }))
}
