//! Connects the handshake of the peer links to the rules in [`replica::startup::incarnation`].

use crate::node::blocking::blocking;
use crate::node::failure::FailureReporter;
use crate::node::inbox::Inbox;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use protocol::Verdict;
use protocol::proto::operations::Settings;
use protocol::settings::SettingValues;
use raft::{Changed, NodeId, Term};
use replica::consensus::driver::{FileSettings, Input};
use replica::errors::failure::NodeFailure;
use replica::startup::incarnation::{Confirmations, Incarnations};
use std::io;
use std::sync::Arc;
use tokio::sync::watch;
use transport::Introductions;

// The leader raises the format this far without asking, because the links refuse the peers that lack it.
const _: () = assert!(transport::FORMAT_MIN == storage::format::STATE_FORMAT_SERVED);

/// What a node knows of its own data directory and of its peers' directories.
#[derive(Clone)]
pub(crate) struct Directories {
    /// Does not change while the node runs, so it is read without the lock.
    own: Option<u64>,
    incarnations: Arc<Mutex<Incarnations>>,
    confirmations: Option<Arc<Mutex<Confirmations>>>,
}

impl Directories {
    pub(crate) fn new(incarnations: Incarnations, confirmations: Option<Confirmations>) -> Directories {
        Directories {
            own: incarnations.own(),
            incarnations: Arc::new(Mutex::new(incarnations)),
            confirmations: confirmations.map(Mutex::new).map(Arc::new),
        }
    }

    /// Whether the node has started empty, and waits for the other initial members to confirm that they are new too.
    pub(crate) fn needs_confirmations(&self) -> bool {
        self.confirmations.is_some()
    }
}

/// Checks the incarnations of the peers that connect, and acts on the peers' verdicts about this
/// node.
pub(crate) struct IncarnationChecker {
    pub(crate) directories: Directories,
    pub(crate) role: watch::Receiver<Option<Changed>>,
    /// Lists the settings that this node sends to its peers.
    pub(crate) settings: Box<dyn Fn() -> Settings + Send + Sync>,
    pub(crate) inbox: Inbox,
    pub(crate) failures: FailureReporter,
}

impl Introductions for IncarnationChecker {
    fn incarnation(&self) -> Option<u64> {
        self.directories.own
    }

    fn judge(&self, peer: NodeId, incarnation: Option<u64>) -> BoxFuture<'static, io::Result<Verdict>> {
        let (incarnations, term) =
            (self.directories.incarnations.clone(), self.role.borrow().map_or(Term(0), |role| role.term));
        Box::pin(blocking(move || incarnations.lock().judge(peer, incarnation, term)))
    }

    fn settings(&self) -> Settings {
        (self.settings)()
    }

    fn heard_settings(&self, peer: NodeId, settings: &Settings) {
        let values =
            settings.known().fold(SettingValues::default(), |all, (setting, it)| all.with(setting, it.in_file));
        let file = FileSettings { values, admits_anonymous: settings.admits_anonymous, ..FileSettings::default() };
        self.inbox.push(Input::PeerFile { peer, file: Box::new(file) });
    }

    fn judged(&self, by: NodeId, verdict: Verdict) {
        let Directories { incarnations, confirmations, .. } = self.directories.clone();
        let failures = self.failures.clone();
        if verdict == Verdict::Replaced {
            tokio::task::spawn_blocking(move || {
                let mut incarnations = incarnations.lock();
                failures.report(match incarnations.note_replaced() {
                    Ok(()) => NodeFailure::Reinstalled { peer: by, path: incarnations.path() },
                    Err(source) => NodeFailure::Marker { path: incarnations.path(), source },
                });
            });
        } else if verdict == Verdict::AcceptedByNewNode
            && confirmations.is_some_and(|confirmations| confirmations.lock().is_completed_by(by))
        {
            self.inbox.push(Input::AllMembersAreNew);
        }
    }
}
