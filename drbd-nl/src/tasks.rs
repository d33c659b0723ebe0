//! What a worker does for a snapshot or a change, and what its answer means. The blocking and the async calls share this.

use crate::client::Drbd;
use crate::dump::{self, Depth};
use crate::error::{ALL_RESOURCES, Error, ErrorKind, Result};
use crate::exchange::{Exchange, Failure, Promise};
use crate::family::Family;
use crate::model::State;
use crate::op::Operation;
use crate::outcome::{Outcome, Report};
use crate::socket::{Connector, Deadline, Transport};
use crate::{run, trace};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// How many queries may run at once.
pub(crate) const QUERIES: usize = 2;
/// The same for changes. They have workers of their own, because a change may be what ends the hang of a query.
pub(crate) const CHANGES: usize = 64;
/// How much longer than its deadline a worker is waited for, so that its own answer comes first.
pub(crate) const PATIENCE: Duration = Duration::from_millis(20);

type Attempt<T> = std::result::Result<T, Failure>;
/// What a worker has returned; `None` if it has not done so in time.
type Answer<T> = Result<Option<Attempt<T>>>;

/// The socket of the last snapshot; `None` while a snapshot uses it. It stays
/// in the event group. The next snapshot skips the old events, or replaces the
/// socket if they have overflowed its buffer.
pub(crate) type Reader<T> = Arc<Mutex<Option<T>>>;

impl<C: Connector> Drbd<C> {
    pub(crate) fn snapshot_task(&self) -> impl FnOnce(Deadline) -> Attempt<State> + use<C> {
        let (connector, reader) = (Arc::clone(&self.connector), Arc::clone(&self.reader));
        let family = self.family().clone();
        let names = ("snapshot".to_owned(), ALL_RESOURCES.to_owned());
        move |deadline| snapshot(&*connector, &family, &reader, deadline, names)
    }

    pub(crate) fn change_task(
        &self,
        operation: &Operation,
        promise: &Arc<Promise>,
    ) -> Result<impl FnOnce(Deadline) -> Attempt<Report> + use<C>> {
        let names = (operation.name().to_owned(), operation.target());
        let transport = self.connect(&names.0, &names.1)?;
        let (family, operation, promise) = (
            self.family().clone(),
            operation.clone(),
            Arc::clone(promise),
        );
        Ok(move |deadline| {
            let mut exchange = Exchange::new(transport, family, deadline, names, promise);
            run::run(&mut exchange, &operation)
        })
    }
}

pub(crate) fn snapshot_result(answer: Answer<State>, timeout: Duration) -> Result<State> {
    let state = match answer {
        Ok(Some(Ok(state))) => Ok(state),
        Ok(Some(Err(Failure::Error(error)))) | Err(error) => Err(error),
        Ok(Some(Err(Failure::Disturbed | Failure::NoAnswer)) | None) => Err(Error::local(
            "snapshot",
            ALL_RESOURCES,
            ErrorKind::Timeout,
            format!("no complete answer within {timeout:?}"),
        )),
    };
    trace::query("snapshot", || ALL_RESOURCES.to_owned(), &state);
    state
}

pub(crate) fn change_result(
    answer: Answer<Report>,
    operation: &Operation,
    promise: &Promise,
    timeout: Duration,
) -> Result<Report> {
    let report = match answer {
        Ok(Some(Ok(report))) => Ok(report),
        Ok(Some(Err(Failure::Error(error)))) | Err(error) => Err(error),
        // No request that changes something was sent, so the outcome is known.
        Ok(Some(Err(_)) | None) if promise.abandon() => Err(Error::local(
            operation.name(),
            operation.target(),
            ErrorKind::Timeout,
            format!("nothing could be sent within {timeout:?}"),
        )),
        Ok(Some(Err(_)) | None) => Ok(Report {
            outcome: Outcome::Unknown,
            info: Vec::new(),
        }),
    };
    trace::change(operation, &report);
    report
}

/// How often the state is read again when it changed during the read.
const ATTEMPTS: usize = 5;

/// Reads the state until no change was announced during a read. Events come on
/// the socket of the dumps, between their answers. The last attempt does not
/// join the events, so that they cannot disturb it.
fn snapshot<C: Connector>(
    connector: &C,
    family: &Family,
    reader: &Reader<C::Transport>,
    deadline: Deadline,
    names: (String, String),
) -> std::result::Result<State, Failure> {
    let mut last = None;
    let mut kept = lock(reader).take();
    // The attempt on a kept socket is an extra one, because old events can spoil it.
    for attempt in usize::from(kept.is_none())..=ATTEMPTS {
        let watching = attempt < ATTEMPTS;
        let groups = watching.then_some(family.events_group());
        // One socket for each attempt: an attempt that ends early leaves an
        // unread dump behind.
        let transport = match kept.take() {
            Some(transport) => transport,
            None => connector
                .open_member(groups.as_slice())
                .map_err(Error::system(&names.0, &names.1, "socket"))?,
        };
        let (family, names) = (family.clone(), names.clone());
        let mut exchange = Exchange::new(transport, family, deadline, names, Arc::default());
        if watching {
            exchange = exchange.watching();
        }
        match dump::read(&mut exchange, Depth::Full) {
            Ok((mut state, dangling)) => {
                let still = match exchange.moved() {
                    Ok(moved) => !moved,
                    Err(Failure::Disturbed) => false,
                    Err(failure) => return Err(failure),
                };
                state.consistent = watching && still && !dangling;
                if state.consistent {
                    let transport = exchange.into_transport();
                    if transport.is_drained() {
                        *lock(reader) = Some(transport);
                    }
                    return Ok(state);
                }
                last = Some(state);
            }
            Err(Failure::Disturbed) => {}
            Err(failure) => return Err(failure),
        }
        if deadline.passed() {
            break;
        }
    }
    last.ok_or(Failure::Disturbed)
}

fn lock<T>(reader: &Mutex<T>) -> MutexGuard<'_, T> {
    reader.lock().unwrap_or_else(PoisonError::into_inner)
}
