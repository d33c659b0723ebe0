//! The etcd client of a resource, and the threads on which it blocks.

use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Duration;

use ha_arbiter::etcd::{Etcd, EtcdOptions, Known};
use ha_arbiter::{Answer, Error, Members, Request, Ticket};
use ha_failover::agent;
use ha_failover::preflight::reserve;
use node_ops::files;
use serde::{Deserialize, Serialize};

use crate::error::Result;
use crate::notes::Notes;
use crate::runtime::{locked, log, spawn};

/// A question: without a ticket it is not the state machine's.
pub(super) type Question = (Option<Ticket>, Request);

/// What became of a question.
pub(super) struct Answered {
    pub(super) ticket: Option<Ticket>,
    pub(super) request: Request,
    pub(super) answer: Answer,
    /// Why there is no better answer, for operators.
    pub(super) error: Option<String>,
    /// What the agents had told each other, if that was read.
    pub(super) notes: Option<Notes>,
}

/// A note to leave for the other agents: its name, its text, and how long it lasts.
pub(super) type NoteWrite = (String, Option<String>, Option<Duration>);

/// Beside what is noted about etcd: manual mode began while the record could not be deleted.
const ABANDONED: &str = "arbiter-abandoned";

/// The stored form of [`Known`].
#[derive(Serialize, Deserialize)]
struct KnownFile {
    cluster: u64,
    #[serde(default)]
    record: u64,
    #[serde(default)]
    restored: bool,
    revision: u64,
}

/// Marks the resource as being in manual mode, until this node's agent is armed again. `last`
/// identifies the deleted record. If it is empty, the agent applies the last record once more,
/// which can only refuse a takeover.
pub(super) fn mark_manual_mode(state_dir: &Path, resource: &str, last: &str) -> Result<()> {
    Ok(files::replace(
        &agent::by_hand(state_dir, resource),
        last.as_bytes(),
    )?)
}

/// Access to one resource's record. Connects on first use.
pub(super) struct EtcdClient {
    options: EtcdOptions,
    resource: String,
    members: Members,
    me: String,
    /// Where it is noted which cluster this is, and how far it was.
    known: PathBuf,
    etcd: Option<Etcd>,
}

impl EtcdClient {
    pub(super) fn new(
        options: EtcdOptions,
        resource: &str,
        members: &Members,
        me: &str,
        state_dir: &Path,
    ) -> Self {
        EtcdClient {
            options,
            resource: resource.to_owned(),
            members: members.clone(),
            me: me.to_owned(),
            known: agent::noted(state_dir, resource),
            etcd: None,
        }
    }

    /// Notes manual mode although the record cannot be deleted now. Should it come back, it is
    /// deleted unread.
    pub(super) fn abandon(state_dir: &Path, resource: &str) -> node_ops::Result<()> {
        let dir = state_dir.join(resource);
        files::make_dirs(&dir, files::PRIVATE_DIR)?;
        files::replace(&dir.join(ABANDONED), b"")
    }

    /// What the connections of this and of earlier processes have noted. Manual mode deletes it.
    fn noted(&self) -> Option<Known> {
        let bytes = std::fs::read(&self.known).ok()?;
        let KnownFile {
            cluster,
            record,
            restored,
            revision,
        } = serde_json::from_slice(&bytes).ok()?;
        Some(Known {
            cluster,
            revision,
            record,
            restored,
        })
    }

    /// Notes what this connection knows, where that is news about the record: no write to the disk
    /// for each question.
    fn note(&self, known: Known) {
        let is_news =
            |noted: Known| known.record > noted.record || known.restored && !noted.restored;
        if !self.noted().is_none_or(is_news) {
            return;
        }
        /// The task and DRBD's handler have a connection each.
        static WRITES: Mutex<()> = Mutex::new(());
        let _alone = locked(&WRITES);
        let all = self.noted().map_or(known, |noted| noted.and(known));
        let file = KnownFile {
            cluster: all.cluster,
            record: all.record,
            restored: all.restored,
            revision: all.revision,
        };
        let text = serde_json::to_vec(&file).expect("numbers and booleans serialize");
        if let Err(e) = reserve::retry(&self.known, || files::replace(&self.known, &text)) {
            log(&self.resource, &e.to_string());
        }
    }

    fn connected(&mut self) -> Result<&mut Etcd, Error> {
        let noted = self.noted();
        let mut etcd = match self.etcd.take() {
            Some(etcd) => etcd,
            None => {
                let options = match noted {
                    Some(noted) => self.options.clone().known(noted),
                    None => self.options.clone(),
                };
                let mut etcd =
                    Etcd::connect(options, &self.resource, self.members.clone(), &self.me)?;
                let abandoned = self.known.with_file_name(ABANDONED);
                if abandoned.exists() {
                    etcd.discard()?;
                    // If it stays, a later record is deleted too, and made anew.
                    let _ = std::fs::remove_file(abandoned);
                }
                etcd
            }
        };
        if let Some(noted) = noted {
            etcd.learn(noted);
        }
        Ok(self.etcd.insert(etcd))
    }

    /// Leaves a note for the other agents.
    pub(super) fn write_note(&mut self, (name, text, lasts): &NoteWrite) -> Result<(), Error> {
        self.connected()?.leave(name, text.as_deref(), *lasts)
    }

    /// Deletes the record: nobody decides until a new one is made.
    pub(super) fn forget(&mut self) -> Result<(), Error> {
        self.connected()?.forget().map(drop)
    }

    /// Puts a question. The error beside the answer is for operators.
    pub(super) fn ask(&mut self, request: &Request) -> (Answer, Option<Error>) {
        let etcd = match self.connected() {
            Ok(etcd) => etcd,
            Err(error) => return (Answer::Silent, Some(error)),
        };
        let answer = request.put_to(etcd);
        let exists = matches!(answer.0, Answer::Seen(Some(_)) | Answer::Acquired(..));
        if let Some(known) = etcd.known().filter(|known| exists || known.restored) {
            self.note(known);
        }
        answer
    }

    /// What was read beside the record, if it was the last thing asked for.
    fn notes(&self) -> Option<Notes> {
        self.etcd.as_ref().map(|etcd| Notes::read(etcd.notes()))
    }

    /// Leaves notes on a thread of its own, which may take as long as it likes. One that cannot be
    /// left is lost.
    pub(super) fn spawn_note_writer(mut self) -> Result<Sender<NoteWrite>> {
        let (sender, notes): (_, Receiver<NoteWrite>) = channel();
        let work = move || {
            while let Ok(note) = notes.recv() {
                // Whoever needs it later leaves it again; that etcd does not answer is said
                // elsewhere.
                let _ = self.write_note(&note);
            }
        };
        spawn("ha-notes", work)?;
        Ok(sender)
    }

    /// What it costs how etcd is set up.
    pub(super) fn cost(&self) -> Option<String> {
        self.etcd.as_ref().and_then(Etcd::cost)
    }

    /// Answers on a thread of its own. Of several questions that wait the last one counts: the
    /// others were given up.
    pub(super) fn spawn_worker(
        mut self,
        send: impl Fn(Answered) + Send + 'static,
    ) -> Result<Sender<Question>> {
        let (sender, questions): (_, Receiver<Question>) = channel();
        let work = move || {
            let mut told = None;
            while let Ok(mut question) = questions.recv() {
                while let Ok(newer) = questions.try_recv() {
                    question = newer;
                }
                let (ticket, request) = question;
                let (said, error) = self.ask(&request);
                let cost = self.cost();
                if let Some(cost) = cost.filter(|cost| told.as_ref() != Some(cost)) {
                    log(&self.resource, &cost);
                    told = Some(cost);
                }
                let read = request == Request::Observe && error.is_none();
                send(Answered {
                    ticket,
                    request,
                    answer: said,
                    error: error.map(|e| e.to_string()),
                    notes: self.notes().filter(|_| read),
                });
            }
        };
        spawn("ha-etcd", work)?;
        Ok(sender)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn etcd_that_does_not_answer_at_the_start_is_named() {
        // Nobody listens there any more.
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let endpoint = format!("http://{}", listener.local_addr().unwrap());
        drop(listener);
        let dir = tempfile::tempdir().unwrap();
        let members = Members::new(["node1", "node2"]).unwrap();
        let options = EtcdOptions::new([&endpoint]).deadline(Duration::from_secs(10));
        let mut record = EtcdClient::new(options, "r0", &members, "node1", dir.path());
        let (answer, error) = record.ask(&Request::Observe);
        assert_eq!(answer, Answer::Silent);
        let error = error.unwrap().to_string();
        assert!(error.contains(&endpoint), "{error}");
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
    }

    #[test]
    fn reads_the_file_of_0_2() {
        let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../testing/compat/0.2/stored/node1");
        let members = Members::new(["node1", "node2"]).unwrap();
        let client =
            |dir: &Path| EtcdClient::new(EtcdOptions::new([""; 0]), "r0", &members, "node1", dir);
        let copy = tempfile::tempdir().unwrap();
        std::fs::create_dir(copy.path().join("r0")).unwrap();
        let (old, new) = (client(&dir), client(copy.path()));
        new.note(old.noted().unwrap());
        assert_eq!(
            std::fs::read(new.known).unwrap(),
            std::fs::read(old.known).unwrap()
        );
    }
}
