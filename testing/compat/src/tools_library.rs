//! The released library of `tools`. Much of it is re-exported from other crates, which `cargo semver-checks` cannot follow.

use ha_failover::{Cluster, Placement};
use tools::journal::{BACKUP, DOCTOR, FAILOVER, Records};
use tools::picture::{Node, OPEN, Picture, Service, State};
use tools::workload::client::{Tell, write};
use tools::workload::newest::{Newest, accept};
use tools::workload::verdict::{History, Report, Verdict};
use tools::workload::{PROGRAM, record::Record};
use tools::{HANDLERS, INSIDE_HANDLER, exit::DONE, fence_peer};
use tools::{asked_by_packages, man, without_suggestions};

const _: () =
    assert!(fence_peer::NOT_FENCED == 1 && fence_peer::OUTDATED == 4 && fence_peer::FENCED == 7);
const _: [man::Page; 7] = man::PAGES;
const _: fn(&str, &str, u8) -> u8 = tools::answer;
const _: fn(&str) = tools::complain;
const _: fn(&Placement) = tools::allow_files;
const _: fn(Cluster) -> Cluster = tools::with_own_helper;
const _: fn(&str) -> String = tools::version;
const _: fn(&str) -> Vec<String> = tools::complete::names;
const _: fn(Records) = Records::begin;

fn draw(history: &History) -> Option<String> {
    let mut picture = Picture::of_past("node1", "r0", &[])?;
    picture.hears(0, &"{}".parse().ok()?);
    picture.services.extend(Service::seen("app", history, 0));
    picture
        .node("node1")
        .states
        .push((0, State::after("promote")?));
    Some(picture.to_svg())
}

mod doctor_drill_and_helper {
    use std::ffi::OsStr;
    use std::os::unix::net::UnixStream;

    use ha_failover::{Cluster, Event, EventRecord};
    use tools::doctor::{self, DrbdVersion, Finding, Fix, Position, Severity};
    use tools::drill::{self, Downtime, DrillEvent, DrillOutcome, DrillReport, Phase};
    use tools::drill::{picture, workload};
    use tools::{agent_log, drbd_helper::Call, failpoint::Failpoint};

    type Log<'a> = &'a dyn Fn(&str);

    const _: fn(&Cluster, UnixStream) -> ha_agent::Result<()> = agent_log::run;
    const _: fn(&str) -> Failpoint = Failpoint::new;
    const _: fn(&Failpoint, &Event) = Failpoint::observe;
    const _: fn(&Failpoint, &EventRecord) = Failpoint::observe_record;
    const _: fn(&Failpoint, Cluster) -> Cluster = Failpoint::install;
    const _: fn(&Failpoint, Cluster) -> Cluster = Failpoint::install_in_agent;

    fn check(drbd: DrbdVersion) -> Result<doctor::Report, doctor::Error> {
        let mut options = doctor::Options::default();
        options.trees.push(("node1".into(), "/".into()));
        (options.placement, options.commands) = (None, None);
        (options.fix_into, options.helper) = (None, None);
        (options.drbd, options.drbd_utils) = (Some(drbd), 22_u16);
        doctor::check(&options)
    }

    fn rehearse(cluster: &Cluster) -> Option<u8> {
        let options = drill::Options::default().port(7790).power_off(false);
        let outcome = drill::run(cluster, "r0", &options, &mut |_: DrillEvent<'_>| {}).ok()?;
        drill::clean(cluster, "r0").ok()?;
        Some(DrillOutcome::exit(&outcome))
    }

    fn handle(event: &OsStr, object: &OsStr, log: Log<'_>) -> u8 {
        let call = Call {
            event,
            object,
            resource: object,
            peer: None,
        };
        call.handle(log, |_: &str| Ok(()))
    }
}
