//! Reads and writes `cluster-config-file`, which lists the cluster's nodes and slots in Redis's format.
//!
//! Invariants
//! - The file is replaced atomically: a temporary file is written, synced and renamed.
//! - It holds the view that this node has applied, or one a moment older. A failed write is retried until it succeeds.
//!
//! The Raft log is a separate file.

use std::fs::{self, File};
use std::io::{self, Write};
use std::net::{IpAddr, UdpSocket};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use cache::{ClusterState, Clustering, ViewStore};
use cluster::{Change, Node, NodeId, Parsed, View};
use consensus::Store;
use durability::persistence::sync_parent;
use environment::{Environment, random_name};
use settings::Settings;

use crate::cluster::raft_log;

/// How long a write is delayed, so that several views in quick succession cause only one write.
const WRITE_DELAY: Duration = Duration::from_millis(100);
/// How much later a failed write is retried.
const RETRY_DELAY: Duration = Duration::from_millis(400);

struct NodesFile {
    environment: Environment,
    path: PathBuf,
    /// The client port, by which this server finds its own line.
    port: u16,
    announced: Option<IpAddr>,
    /// The last write has failed.
    has_failed: bool,
}

/// What a cluster node has found on its disk, besides its view.
pub struct NodeFiles {
    /// The Raft log.
    pub store: Store,

    /// The task that writes later views.
    pub writer: Writer,
}

/// Reads the file, or creates it for a node that knows no other; `None` outside of cluster mode.
///
/// # Errors
/// The file or the Raft log cannot be read or written. The message suggests a fix.
pub fn open(environment: Environment, settings: &Settings) -> Result<Option<(Clustering, NodeFiles)>, String> {
    if !settings.cluster_enabled {
        return Ok(None);
    }
    let path = settings.dir.join(&settings.cluster_config_file);
    let (port, announced) = (settings.client_port(), settings.cluster_announce_ip);
    let file = NodesFile { environment, path, port, announced, has_failed: false };
    let (saved, is_complete) = file.read()?.unzip();
    let (store, logged_id) = raft_log::open(environment, settings)?;
    // Raft delivers the view again, so only the node's ID has to be restored.
    let mut state = saved.unwrap_or_else(|| file.alone(logged_id));
    if state.view.nodes().len() > 1 && logged_id.is_some() && is_complete == Some(false) {
        // Its slots would look newly gained, and their keys would be deleted as outdated.
        let hint = "remove the file, which the node restores from its Raft log";
        return Err(format!("{} is truncated; {hint}", file.path.display()));
    }
    if state.view.nodes().len() > 1 && logged_id.is_none() && !state.view.is_from_raft() {
        state = without_other_nodes(&state)?;
    }
    state.view = Arc::new(with_current_address(&state, settings)?);
    file.write(&state).map_err(|error| file.describe_failure(&error))?;
    let writer =
        Writer { environment, file: Arc::new(Mutex::new(file)), pending: Arc::default(), has_aof: settings.appendonly };
    let clustering = Clustering::new(Box::new(writer.clone()), state);
    Ok(Some((clustering, NodeFiles { store, writer })))
}

/// Reduces a view that Redis or an operator wrote to this node and its slots. The other nodes share no Raft log with
/// it, so it starts a cluster alone. Were they left in, it would take its keys for outdated and delete them.
fn without_other_nodes(state: &ClusterState) -> Result<ClusterState, String> {
    let others = state.view.nodes().iter().filter(|node| node.id != state.own);
    let others: Vec<String> = others.map(|node| format!("{}:{}", node.host(), node.port)).collect();
    tracing::warn!(
        "the cluster configuration is not from a Pinion cluster, so this node starts alone, with its slots and keys; \
         once the other nodes run Pinion, join them with CLUSTER MEET: {}",
        others.join(", ").escape_debug()
    );
    let own = Node { primary: None, is_down: false, ..state.myself().clone() };
    Ok(ClusterState::new(View::new(state.view.epoch(), vec![own])?, state.own))
}

/// Returns the view with this node's entry updated to its current address and zone.
fn with_current_address(state: &ClusterState, settings: &Settings) -> Result<View, String> {
    // A wildcard address is of no use to other nodes.
    let bound = settings.bind.iter().find(|bind| !bind.optional && !bind.ip.is_unspecified()).map(|bind| bind.ip);
    let ip = settings.cluster_announce_ip.or(bound).or_else(|| new_address(state));
    let node = Node {
        zone: settings.availability_zone.clone(),
        ip: ip.map(|ip| ip.to_string()).unwrap_or_default(),
        port: settings.announced_port(),
        tls_port: settings.announced_tls_port(),
        bus_port: settings.announced_bus_port(),
        hostname: settings.cluster_announce_hostname.clone(),
        ..state.myself().clone()
    };
    let epoch = state.view.epoch();
    state.view.apply(&Change::Describe { node }).map(|view| view.at_epoch(epoch))
}

impl NodesFile {
    /// Returns the state, and whether the file has its whole line of epochs; `None` if it is missing or empty.
    fn read(&self) -> Result<Option<(ClusterState, bool)>, String> {
        let name = self.path.display();
        let text = match fs::read(&self.path).map(|bytes| String::from_utf8_lossy(&bytes).into_owned()) {
            Ok(text) if !text.trim().is_empty() => text,
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                return Err(format!("cannot read {name}: {error}"));
            }
            // Redis leaves an empty file behind when it fails to start.
            Ok(_) | Err(_) => return Ok(None),
        };
        View::check_format(&text).map_err(|error| format!("{name}: {error}"))?;
        let hint = "fix the line, or remove the file, which the node restores from its Raft log";
        let Parsed { view, myself } = View::parse(&text).map_err(|error| format!("{name}: {error}; {hint}"))?;
        let own = myself.or_else(|| self.find_myself(&view)).ok_or_else(|| {
            format!(
                "{name}: no node has an address of this host and port {}; add the flag myself to its line, or remove \
                 the file, which the node restores from its Raft log",
                self.port
            )
        })?;
        let mut state = ClusterState::new(view, own);
        state.restore_imports(&text).map_err(|error| format!("{name}: {error}; {hint}"))?;
        Ok(Some((state, text.split_once("vars currentEpoch").is_some_and(|(_, rest)| rest.contains('\n')))))
    }

    /// Creates the state of a node that knows no other. Without an ID it is a new node.
    fn alone(&self, id: Option<NodeId>) -> ClusterState {
        let own = id.or_else(|| NodeId::parse(&random_name())).expect("a random name has 40 hex digits");
        let view = View::new(0, vec![Node::new(own, self.port)]).expect("a node without slots is a valid view");
        ClusterState::new(view, own)
    }

    /// Finds this server by address and port, in a file that has no `myself` flag.
    fn find_myself(&self, view: &View) -> Option<NodeId> {
        let is_here = |node: &&Node| {
            let ip = node.ip.parse::<IpAddr>();
            node.port == self.port && ip.is_ok_and(|ip| Some(ip) == self.announced || is_local_ip(ip))
        };
        view.nodes().iter().find(is_here).map(|node| node.id)
    }

    fn write(&self, state: &ClusterState) -> io::Result<()> {
        let temporary = self.path.with_extension("temp");
        let mut file = self.environment.file(File::create(&temporary)?);
        file.write_all((state.view.versioned_file(state.own) + &state.import_lines()).as_bytes())?;
        file.sync_all()?;
        fs::rename(&temporary, &self.path)?;
        sync_parent(&self.path)
    }

    fn describe_failure(&self, error: &io::Error) -> String {
        let hint = match error.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => "free space on its disk",
            _ => "set dir to a directory that this process can write to",
        };
        format!("cannot write {}: {error}; {hint}", self.path.display())
    }
}

/// Writes the file in the background, because all cores are stopped while a view is applied.
#[derive(Clone)]
pub struct Writer {
    environment: Environment,
    // Arc and mutexes: shared with the control loop. Whichever thread holds `file` writes the pending view.
    file: Arc<Mutex<NodesFile>>,
    pending: Arc<Mutex<Option<Arc<ClusterState>>>>,
    /// The AOF is enabled, so a view in which this node gains or imports slots is written synchronously. After a
    /// crash, a slot that is missing from the file would start empty.
    has_aof: bool,
}

impl Writer {
    /// Writes each view shortly after it was saved.
    pub async fn run(self) {
        loop {
            self.environment.until(|| self.pending.lock().is_ok_and(|pending| pending.is_some())).await;
            tokio::time::sleep(WRITE_DELAY).await;
            let writer = self.clone();
            if !self.environment.run_job(move || writer.finish()).await {
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
    }
}

impl ViewStore for Writer {
    fn save(&self, state: Arc<ClusterState>, is_urgent: bool) -> bool {
        *self.pending.lock().expect("the lock is not poisoned") = Some(state);
        self.environment.notify();
        !(is_urgent && self.has_aof) || self.finish()
    }

    fn finish(&self) -> bool {
        let (mut file, pending) =
            (self.environment.lock(&self.file), || self.pending.lock().expect("the lock is not poisoned"));
        let Some(state) = pending().take() else { return true };
        let outcome = file.write(&state);
        match (std::mem::replace(&mut file.has_failed, outcome.is_err()), &outcome) {
            (false, Err(error)) => tracing::error!("{}", file.describe_failure(error)),
            (true, Ok(())) => tracing::info!("{} can be written again", file.path.display()),
            (false, Ok(())) | (true, Err(_)) => {}
        }
        if outcome.is_err() {
            pending().get_or_insert(state);
            self.environment.notify();
        }
        outcome.is_ok()
    }
}

/// Returns the host's current address if it no longer has the recorded one, as happens when a pod restarts.
fn new_address(state: &ClusterState) -> Option<IpAddr> {
    let known: IpAddr = state.myself().ip.parse().ok().filter(|ip| !is_local_ip(*ip))?;
    let any = if known.is_ipv4() { IpAddr::from([0; 4]) } else { IpAddr::from([0_u8; 16]) };
    // Nothing is sent: the kernel only chooses a route.
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect((known, state.myself().port)).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

/// True if this host has the address, which is exactly when a socket can be bound to it.
fn is_local_ip(ip: IpAddr) -> bool {
    UdpSocket::bind((ip, 0)).is_ok()
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    fn settings(directory: &Path, port: u16) -> Settings {
        Settings { cluster_enabled: true, dir: directory.to_owned(), port, ..Settings::default() }
    }

    fn open_state(directory: &Path, port: u16) -> Result<ClusterState, String> {
        open(Environment::default(), &settings(directory, port))
            .map(|clustering| (*clustering.expect("cluster mode is on").0.cluster_state()).clone())
    }

    #[test]
    fn a_node_keeps_its_id() {
        let directory = tempfile::tempdir().unwrap();
        let first = open_state(directory.path(), 7000).unwrap();
        let again = open_state(directory.path(), 7001).unwrap();
        assert_eq!((again.own, again.myself().port), (first.own, 7001));
        assert!(open(Environment::default(), &Settings::default()).unwrap().is_none());
    }

    #[test]
    fn a_truncated_file_is_refused_unless_the_node_would_keep_its_keys() {
        let directory = tempfile::tempdir().unwrap();
        let log = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures/0.2/nodes.log");
        fs::copy(log, directory.path().join("nodes.log")).unwrap();
        let [other, own] = ["1", "2"].map(|digit| digit.repeat(40));
        let text = format!(
            "{other} :1@0 master - 0 0 0 connected 0-99\n{own} :2@0 myself,master - 0 0 0 connected 100-16383\n\
             vars currentEpoch 27 lastVoteEpoch 0 since 0-99:5,100-16383:15\n"
        );
        let opens = |length: &usize| {
            fs::write(directory.path().join("nodes.conf"), &text[..*length]).unwrap();
            open_state(directory.path(), 7000).is_ok()
        };
        assert_eq!(Vec::from_iter((0..=text.len()).filter(opens)), [0, text.len()]);
    }

    #[test]
    fn a_node_finds_itself_by_its_address() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("nodes.conf");
        let line =
            |digit: &str, ip: &str, port| format!("{} {ip}:{port}@0 master - 0 0 1 connected\n", digit.repeat(40));
        let text = [line("1", "127.0.0.1", 7000), line("2", "127.0.0.1", 7001), line("3", "192.0.2.1", 7002)].concat();
        fs::write(&file, &text).unwrap();
        assert_eq!(open_state(directory.path(), 7001).unwrap().own.to_string(), "2".repeat(40));
        fs::write(&file, &text).unwrap();
        let error = open_state(directory.path(), 7002).unwrap_err();
        assert!(error.contains("no node has an address of this host and port 7002"), "{error}");
        fs::write(&file, "nonsense").unwrap();
        let error = open_state(directory.path(), 7002).unwrap_err();
        assert!(error.contains("nodes.conf: line 1: a node needs an ID"), "{error}");
    }
}
