//! Carries out operations: which requests are sent, in which order, and what
//! the answers mean.
//!
//! The kernel's answer decides. State is read only to find what a request must
//! name, to tell "already so" from "taken by another object" after a refusal,
//! and where the answer comes before the effect, or without it.

mod checked;
mod connection;

use checked::{outdate, refuse_verify_without_data, resize};
use connection::{
    Named, connect, connection_name, disconnect, find, has_path, name_connection, no_connection,
    no_resource, one_family,
};

use crate::dialect::{Dialect, Release};
use crate::dump::{self, Depth};
use crate::error::{Cause, Error, ErrorKind};
use crate::exchange::{Answer, Exchange, Failure};
use crate::message::request::{Request, Wish};
use crate::model::{
    ConnectionRef, DiskState, InvalidateOptions, InvalidatePeerOptions, Minor, NewUuidOptions,
    NodeId, PeerDeviceRef, Resource, ResourceName, State, SuspendIoOptions, Text, TimeoutType,
    VerifyOptions,
};
use crate::op::{Base, Operation};
use crate::outcome::{Outcome, Report};
use crate::schema::{self, MANDATORY, cmd, codes, tla};
use crate::socket::Transport;
use crate::wire::{Native, WireError};
use std::path::Path;
use std::time::Duration;

/// How long an operation waits for the kernel to finish tearing down what it replaces.
const TEARDOWN_LIMIT: Duration = Duration::from_secs(30);
const TEARDOWN_POLL: Duration = Duration::from_millis(10);

type Result<T> = std::result::Result<T, Failure>;

/// Runs one operation.
pub(crate) fn run<T: Transport>(x: &mut Exchange<T>, operation: &Operation) -> Result<Report> {
    send_requests(x, operation).map_err(|failure| match failure {
        Failure::Error(error) => {
            // DOWN is several steps in the kernel, which does not undo them.
            let half_down = matches!(operation, Operation::Down { .. })
                && error.ret_code().is_some()
                && !matches!(error.kind(), ErrorKind::NotFound | ErrorKind::Permission);
            error.with_effect(half_down || x.may_have_changed()).into()
        }
        other => other,
    })
}

fn send_requests<T: Transport>(x: &mut Exchange<T>, operation: &Operation) -> Result<Report> {
    let dialect = x.dialect();
    let checked = operation.check(dialect, x.family.release);
    checked.map_err(|error| x.error(Cause::from(error)))?;
    match operation {
        Operation::NewResource {
            resource,
            node_id,
            options,
        } => new_resource(x, resource, *node_id, options),
        Operation::ChangeResourceOptions {
            resource,
            base,
            options,
        } => change(
            x,
            &Request::resource_options(dialect, resource, *base, options),
        ),
        Operation::DelResource { resource } => change(
            x,
            &Request::by_resource(dialect, cmd::DEL_RESOURCE, resource),
        ),
        Operation::NewMinor {
            resource,
            volume,
            minor,
            options,
        } => {
            let request = Request::new_minor(dialect, resource, *volume, *minor, options);
            let same = |state: &State| {
                state
                    .device(*minor)
                    .is_some_and(|(r, d)| r.name == *resource && d.volume == *volume)
            };
            create(
                x,
                &request,
                &[codes::ERR_MINOR_OR_VOLUME_EXISTS],
                Depth::Devices,
                same,
            )
        }
        Operation::DelMinor { minor } => {
            change(x, &Request::by_minor(dialect, cmd::DEL_MINOR, *minor))
        }
        Operation::Attach {
            minor,
            backing_dev,
            meta_disk,
            options,
        } => {
            let request = Request::attach(dialect, *minor, backing_dev, meta_disk, options);
            attach(x, *minor, backing_dev, &request)
        }
        Operation::ChangeDiskOptions {
            minor,
            base,
            options,
        } => change(x, &Request::disk_options(dialect, *minor, *base, options)),
        Operation::Detach { minor } => change(x, &Request::by_minor(dialect, cmd::DETACH, *minor)),
        Operation::DetachFailingIo { minor } => {
            let request = Request::by_minor(dialect, cmd::DETACH, *minor)
                .flag(tla::DETACH_PARMS, schema::detach_parms::FORCE_DETACH);
            change(x, &request)
        }
        Operation::DetachForGood { minor } => {
            only9(x)?;
            let number = schema::detach_parms::INTENTIONAL_DISKLESS_DETACH;
            let request =
                Request::by_minor(dialect, cmd::DETACH, *minor).flag(tla::DETACH_PARMS, number);
            change(x, &request)
        }
        Operation::Resize { minor, options } => resize(x, *minor, options),
        Operation::Invalidate { minor, options } => {
            let request = Request::by_minor(dialect, cmd::INVALIDATE, *minor)
                .parameters(InvalidateOptions::TLA, |nest| options.encode(dialect, nest));
            change(x, &request)
        }
        Operation::Outdate { minor } => outdate(x, *minor),
        Operation::NewCurrentUuid { minor, options } => {
            let request = Request::by_minor(dialect, cmd::NEW_C_UUID, *minor)
                .parameters(NewUuidOptions::TLA, |nest| options.encode(dialect, nest));
            change(x, &request)
        }
        Operation::SuspendIo { minor, options } => {
            let request = Request::by_minor(dialect, cmd::SUSPEND_IO, *minor)
                .parameters(SuspendIoOptions::TLA, |nest| options.encode(dialect, nest));
            change(x, &request)
        }
        Operation::ResumeIo { minor } => {
            change(x, &Request::by_minor(dialect, cmd::RESUME_IO, *minor))
        }
        Operation::Verify {
            peer_device,
            options,
        } => {
            refuse_verify_without_data(x, peer_device)?;
            let request = name_peer_device(x, cmd::START_OV, peer_device)?
                .parameters(VerifyOptions::TLA, |nest| options.encode(dialect, nest));
            change(x, &request)
        }
        Operation::InvalidatePeer {
            peer_device,
            options,
        } => {
            let request = name_peer_device(x, cmd::INVAL_PEER, peer_device)?.parameters(
                InvalidatePeerOptions::TLA,
                |nest| {
                    options.encode(dialect, nest);
                },
            );
            change(x, &request)
        }
        Operation::PauseSync { peer_device } => {
            let request = name_peer_device(x, cmd::PAUSE_SYNC, peer_device)?;
            change_unless(x, &request, codes::ERR_PAUSE_IS_SET)
        }
        Operation::ResumeSync { peer_device } => {
            let request = name_peer_device(x, cmd::RESUME_SYNC, peer_device)?;
            change_unless(x, &request, codes::ERR_PAUSE_IS_CLEAR)
        }
        Operation::Connect {
            connection,
            name,
            options,
        } => connect(x, connection, name.as_ref(), options, Wish::None),
        Operation::ConnectDiscardingLocalData {
            connection,
            name,
            options,
        } => connect(
            x,
            connection,
            name.as_ref(),
            options,
            Wish::DiscardLocalData,
        ),
        Operation::ConnectTentatively {
            connection,
            name,
            options,
        } => connect(x, connection, name.as_ref(), options, Wish::Tentative),
        Operation::ChangeNetOptions {
            connection,
            base,
            options,
        } => {
            let request = match name_connection(x, connection)? {
                Some(Named::Addresses(pair)) => Request::net_options84(&pair, *base, options),
                Some(Named::Peer(peer)) => {
                    let resource = &connection.resource;
                    // The name is one of 9's settings, and has no default.
                    let name = match base {
                        Base::Defaults => connection_name(x, resource, peer)?,
                        Base::Current => None,
                    };
                    Request::net_options9(resource, peer, name, *base, options)
                }
                None => return Err(no_connection(x).into()),
            };
            change(x, &request)
        }
        Operation::Disconnect { connection } => disconnect(x, connection, cmd::DISCONNECT, false),
        Operation::DisconnectUnilaterally { connection } => {
            disconnect(x, connection, cmd::DISCONNECT, true)
        }
        Operation::DelConnection { connection } => {
            disconnect(x, connection, del_connection(dialect), false)
        }
        Operation::DelConnectionUnilaterally { connection } => {
            disconnect(x, connection, del_connection(dialect), true)
        }
        Operation::NewPeer {
            resource,
            peer_node_id,
            name,
            options,
        } => {
            only9(x)?;
            let request = Request::new_peer9(resource, *peer_node_id, name, options);
            let same = |state: &State| {
                state.by_name(resource).is_some_and(|r| {
                    r.connections
                        .iter()
                        .any(|c| c.peer_node_id == Some(*peer_node_id))
                })
            };
            create(
                x,
                &request,
                &[codes::ERR_INVALID_REQUEST],
                Depth::Connections,
                same,
            )
        }
        Operation::NewPath {
            resource,
            peer_node_id,
            addresses,
        } => {
            only9(x)?;
            one_family(x, addresses)?;
            let request = Request::path9(cmd::NEW_PATH, resource, *peer_node_id, addresses);
            let same = |state: &State| has_path(state, resource, *peer_node_id, addresses);
            let taken = [
                codes::ERR_LOCAL_ADDR,
                codes::ERR_PEER_ADDR,
                codes::ERR_LOCAL_AND_PEER_ADDR,
                codes::ERR_ALREADY_EXISTS,
            ];
            create(x, &request, &taken, Depth::Connections, same)
        }
        Operation::DelPath {
            resource,
            peer_node_id,
            addresses,
        } => {
            only9(x)?;
            change(
                x,
                &Request::path9(cmd::DEL_PATH, resource, *peer_node_id, addresses),
            )
        }
        Operation::ChangePeerDeviceOptions {
            resource,
            peer_node_id,
            volume,
            base,
            options,
        } => {
            only9(x)?;
            let request =
                Request::peer_device_options9(resource, *peer_node_id, *volume, *base, options);
            change(x, &request)
        }
        Operation::Primary { resource } => role(x, resource, cmd::PRIMARY, false),
        Operation::InitializeFromHere { resource }
        | Operation::DeclareDataCurrent { resource }
        | Operation::PromoteUnfenced { resource } => role(x, resource, cmd::PRIMARY, true),
        Operation::Secondary { resource } => role(x, resource, cmd::SECONDARY, false),
        Operation::DemoteFailingIo { resource } => {
            only9(x)?;
            role(x, resource, cmd::SECONDARY, true)
        }
        Operation::RenameResource { resource, new_name } => {
            has_command(x, cmd::RENAME_RESOURCE, Release::new(9, 0, 28))?;
            let request = Request::by_resource(dialect, cmd::RENAME_RESOURCE, resource).parameters(
                tla::RENAME_RESOURCE_PARMS,
                |nest| {
                    let number = schema::rename_resource_parms::NEW_RESOURCE_NAME;
                    nest.string(number | MANDATORY, new_name.as_bytes());
                },
            );
            change(x, &request)
        }
        Operation::ForgetPeer {
            resource,
            peer_node_id,
        } => {
            only9(x)?;
            let request = Request::by_resource(dialect, cmd::FORGET_PEER, resource).parameters(
                tla::FORGET_PEER_PARMS,
                |nest| {
                    let number = schema::forget_peer_parms::FORGET_PEER_NODE_ID;
                    nest.u32(number | MANDATORY, peer_node_id.0);
                },
            );
            change(x, &request)
        }
        Operation::Down { resource } => {
            change(x, &Request::by_resource(dialect, cmd::DOWN, resource))
        }
    }
}

fn only9<T: Transport>(x: &Exchange<T>) -> Result<()> {
    match x.dialect() {
        Dialect::V9 => Ok(()),
        Dialect::V84 => Err(x
            .local(
                ErrorKind::Unsupported,
                "this needs DRBD 9; this is DRBD 8.4",
            )
            .into()),
    }
}

/// Refuses a command that the running release does not have.
fn has_command<T: Transport>(x: &Exchange<T>, command: u8, since: Release) -> Result<()> {
    if x.family.has(command) {
        return Ok(());
    }
    let running = match x.family.release {
        Some(release) => format!("DRBD {release}"),
        None => x.dialect().to_string(),
    };
    let text = format!("this needs DRBD {since}; this is {running}");
    Err(x.local(ErrorKind::Unsupported, text).into())
}

/// What forgets a connection.
fn del_connection(dialect: Dialect) -> u8 {
    match dialect {
        Dialect::V84 => cmd::DISCONNECT,
        Dialect::V9 => cmd::DEL_PEER,
    }
}

fn report(answer: Answer) -> Report {
    let outcome = if answer.ret_code == codes::SS_NOTHING_TO_DO {
        Outcome::AlreadyThere
    } else {
        Outcome::Done
    };
    Report {
        outcome,
        info: answer.info,
    }
}

fn already_there() -> Report {
    Report {
        outcome: Outcome::AlreadyThere,
        info: Vec::new(),
    }
}

/// Joins the reports of several steps: if one changed something, the whole did.
fn join(a: Report, b: Report) -> Report {
    let outcome = if a.outcome == Outcome::AlreadyThere {
        b.outcome
    } else {
        a.outcome
    };
    let mut info: Vec<Text> = a.info;
    info.extend(b.info);
    Report { outcome, info }
}

fn change<T: Transport>(x: &mut Exchange<T>, request: &Request<Native>) -> Result<Report> {
    x.change(request).map(report)
}

/// Like [`change`], but this refusal means that it was already so.
fn change_unless<T: Transport>(
    x: &mut Exchange<T>,
    request: &Request<Native>,
    already: i32,
) -> Result<Report> {
    match x.change(request) {
        Ok(answer) => Ok(report(answer)),
        Err(failure) => refused_with(failure, &[already]).map(|_| already_there()),
    }
}

/// Asks which timeout applies to waiting for the peer.
pub(crate) fn timeout_type<T: Transport>(
    x: &mut Exchange<T>,
    peer_device: &PeerDeviceRef,
) -> Result<TimeoutType> {
    let request = name_peer_device(x, cmd::GET_TIMEOUT_TYPE, peer_device)?;
    match x.change(&request)?.timeout_type {
        Some(number) => Ok(number.into()),
        None => {
            let what = "answer: no timeout type";
            Err(x.error(Cause::Malformed(WireError { what, at: 0 })).into())
        }
    }
}

/// A request about a volume as seen over a connection: 8.4 needs its minor, DRBD 9
/// the peer.
fn name_peer_device<T: Transport>(
    x: &mut Exchange<T>,
    command: u8,
    wanted: &PeerDeviceRef,
) -> Result<Request<Native>> {
    let PeerDeviceRef {
        resource, volume, ..
    } = wanted;
    if x.dialect() == Dialect::V84 {
        let state = look(x, Depth::Devices)?;
        let Some(found) = state.by_name(resource) else {
            return Err(no_resource(x).into());
        };
        let Some(device) = found.device(*volume) else {
            let text = "there is no such volume";
            return Err(x.local(ErrorKind::NotFound, text).into());
        };
        return Ok(Request::by_minor(Dialect::V84, command, device.minor));
    }
    let peer = match wanted.peer_node_id {
        Some(peer) => Some(peer),
        None => find(x, &ConnectionRef::only(resource.clone()))?.and_then(|found| found.peer),
    };
    let Some(peer) = peer else {
        return Err(no_connection(x).into());
    };
    Ok(Request::by_peer_device9(command, resource, peer, *volume))
}

fn look<T: Transport>(x: &mut Exchange<T>, depth: Depth) -> Result<State> {
    dump::read(x, depth).map(|(state, _)| state)
}

/// Reads an object until it is not `leaving`. One that is being torn down must not count as already there.
fn await_teardown<T: Transport, R>(
    x: &mut Exchange<T>,
    timed_out: &str,
    read: impl Fn(&mut Exchange<T>) -> Result<R>,
    leaving: impl Fn(&R) -> bool,
) -> Result<R> {
    let limit = x.deadline.or_after(TEARDOWN_LIMIT);
    loop {
        let object = read(x)?;
        if !leaving(&object) {
            return Ok(object);
        }
        if limit.left() <= 2 * TEARDOWN_POLL {
            return Err(x.local(ErrorKind::Timeout, timed_out).into());
        }
        std::thread::sleep(TEARDOWN_POLL);
    }
}

/// The error if a request was refused with one of these codes.
fn refused_with(failure: Failure, codes: &[i32]) -> Result<Error> {
    match failure {
        Failure::Error(error) if error.ret_code().is_some_and(|code| codes.contains(&code)) => {
            Ok(error)
        }
        other => Err(other),
    }
}

/// Creates an object. 8.4 is asked to refuse an existing one; DRBD 9 does not always
/// report it. In both cases `same` tells whether the existing object is the
/// wanted one.
fn create<T: Transport>(
    x: &mut Exchange<T>,
    request: &Request<Native>,
    taken: &[i32],
    depth: Depth,
    same: impl Fn(&State) -> bool,
) -> Result<Report> {
    let there = x.dialect() == Dialect::V9 && same(&look(x, depth)?);
    match x.change(request) {
        Ok(answer) if there => Ok(Report {
            outcome: Outcome::AlreadyThere,
            ..report(answer)
        }),
        Ok(answer) => Ok(report(answer)),
        Err(failure) => {
            let error = refused_with(failure, taken)?;
            if same(&look(x, depth)?) {
                Ok(already_there())
            } else {
                Err(error.into())
            }
        }
    }
}

fn new_resource<T: Transport>(
    x: &mut Exchange<T>,
    resource: &ResourceName,
    node_id: Option<NodeId>,
    options: &crate::model::ResourceOptions,
) -> Result<Report> {
    if x.dialect() == Dialect::V9 && node_id.is_none() {
        return Err(x
            .local(ErrorKind::InvalidInput, "DRBD 9 needs a node id")
            .into());
    }
    let request = Request::new_resource(x.dialect(), resource, node_id, options);
    let same = |state: &State| state.by_name(resource).is_some();
    create(
        x,
        &request,
        &[codes::ERR_INVALID_REQUEST],
        Depth::Devices,
        same,
    )
}

fn attach<T: Transport>(
    x: &mut Exchange<T>,
    minor: Minor,
    backing: &Path,
    request: &Request<Native>,
) -> Result<Report> {
    if !backing.is_absolute() {
        return Err(x
            .local(
                ErrorKind::InvalidInput,
                "the path of the disk is not absolute",
            )
            .into());
    }
    let detaching = |state: &State| {
        let disk = state.device(minor).map(|(_, device)| device.disk_state);
        matches!(disk, Some(DiskState::Detaching | DiskState::Failed))
    };
    let attached = |x: &mut Exchange<T>| -> Result<_> {
        let text = "the previous disk is still being detached";
        let state = await_teardown(x, text, |x| look(x, Depth::Devices), detaching)?;
        Ok(state
            .device(minor)
            .filter(|(_, device)| device.disk_state != DiskState::Diskless)
            .map(|(_, device)| device.backing_dev.clone()))
    };
    // Every kernel refuses a second attach, but 9.3.3 frees the bitmap in use
    // while it refuses, and panics later.
    if x.dialect() == Dialect::V9
        && let Some(disk) = attached(x)?
    {
        if disk.as_deref() == Some(backing) {
            return Ok(already_there());
        }
        let text = match disk {
            Some(disk) => format!("{} is attached already", disk.display()),
            None => "a disk is attached already".to_owned(),
        };
        return Err(x.local(ErrorKind::AlreadyExists, text).into());
    }
    match x.change(request) {
        Ok(answer) => Ok(report(answer)),
        Err(failure) => {
            let error = refused_with(failure, &[codes::ERR_DISK_CONFIGURED])?;
            match attached(x)? {
                Some(Some(disk)) if disk == backing => Ok(already_there()),
                // It has been detached since the refusal.
                None => change(x, request),
                _ => Err(error.into()),
            }
        }
    }
}

fn role<T: Transport>(
    x: &mut Exchange<T>,
    resource: &ResourceName,
    command: u8,
    force: bool,
) -> Result<Report> {
    match x.dialect() {
        Dialect::V9 => change(x, &Request::role9(command, resource, force)),
        Dialect::V84 => role84(x, resource, command, force),
    }
}

/// In 8.4 each volume has a role. A promotion that fails half way is undone.
fn role84<T: Transport>(
    x: &mut Exchange<T>,
    resource: &ResourceName,
    command: u8,
    force: bool,
) -> Result<Report> {
    let state = look(x, Depth::Devices)?;
    let Some(Resource { devices, .. }) = state.by_name(resource) else {
        return Err(no_resource(x).into());
    };
    if devices.is_empty() {
        return Err(x
            .local(ErrorKind::InvalidInput, "the resource has no volumes")
            .into());
    }
    let mut done = already_there();
    let mut promoted: Vec<Minor> = Vec::new();
    for device in devices {
        match x.change(&Request::role84(command, device.minor, force)) {
            Ok(answer) => {
                let step = report(answer);
                if step.outcome == Outcome::Done && command == cmd::PRIMARY {
                    promoted.push(device.minor);
                }
                done = join(done, step);
            }
            Err(Failure::Error(error)) => {
                let mut error = if devices.len() > 1 {
                    error.note(format!(
                        "this was volume {} (minor {})",
                        device.volume, device.minor
                    ))
                } else {
                    error
                };
                // A demotion does not undo what force did to the disk state.
                let mut undone = command == cmd::PRIMARY && !force;
                for minor in promoted {
                    let undo = x.change(&Request::role84(cmd::SECONDARY, minor, false));
                    undone &= undo.is_ok();
                    let word = if undo.is_ok() {
                        "was demoted again"
                    } else {
                        "is still Primary"
                    };
                    error = error.note(format!("minor {minor} {word}"));
                }
                x.changed &= !undone;
                return Err(error.into());
            }
            Err(failure) => return Err(failure),
        }
    }
    Ok(done)
}
