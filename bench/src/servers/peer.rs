//! The servers that can be compared: how to find their binaries and start them without persistence.

use std::env;
use std::io;
use std::path::Path;
use std::process::{Command, Stdio};

use harness::program::{self, is_program, on_path};

use crate::load::protocol::Protocol;

/// The kind of a server, which determines its arguments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// This project's server.
    Pinion,
    /// Pinion over the memcached protocol.
    PinionMemcached,
    /// Pinion on glommio, which needs a build with that feature.
    PinionGlommio,
    /// `pinion-bench floor`.
    Floor,
    /// redis-server.
    Redis,
    /// valkey-server.
    Valkey,
    /// memcached.
    Memcached,
    /// pogocache.
    Pogocache,
    /// Dragonfly.
    Dragonfly,
    /// Any server that speaks RESP. Its command has all arguments, with `{port}` among them.
    Other,
}

/// The placeholder for the port in a verbatim command.
pub const PORT: &str = "{port}";

impl Kind {
    /// All kinds. Server names are matched by prefix, so a name comes before any shorter name that it starts with.
    const ALL: [Kind; 9] = [
        Kind::PinionMemcached,
        Kind::PinionGlommio,
        Kind::Pinion,
        Kind::Floor,
        Kind::Redis,
        Kind::Valkey,
        Kind::Memcached,
        Kind::Pogocache,
        Kind::Dragonfly,
    ];

    /// The name that server names begin with.
    pub fn name(self) -> &'static str {
        match self {
            Kind::Pinion => "pinion",
            Kind::PinionMemcached => "pinion-memcached",
            Kind::PinionGlommio => "pinion-glommio",
            Kind::Floor => "floor",
            Kind::Redis => "redis",
            Kind::Valkey => "valkey",
            Kind::Memcached => "memcached",
            Kind::Pogocache => "pogocache",
            Kind::Dragonfly => "dragonfly",
            Kind::Other => "program",
        }
    }

    /// The protocol that it is benchmarked with.
    pub fn protocol(self) -> Protocol {
        match self {
            Kind::Pinion | Kind::PinionGlommio | Kind::Floor | Kind::Redis | Kind::Valkey => Protocol::Resp,
            Kind::Pogocache | Kind::Dragonfly | Kind::Other => Protocol::Resp,
            Kind::Memcached | Kind::PinionMemcached => Protocol::MemcacheText,
        }
    }

    fn of(name: &str) -> Option<Kind> {
        Kind::ALL.into_iter().find(|kind| name.starts_with(kind.name()))
    }

    fn program(self) -> &'static str {
        match self {
            Kind::Pinion | Kind::PinionMemcached | Kind::PinionGlommio => "pinion",
            Kind::Floor => "pinion-bench",
            Kind::Redis => "redis-server",
            Kind::Valkey => "valkey-server",
            Kind::Memcached => "memcached",
            Kind::Pogocache => "pogocache",
            Kind::Dragonfly => "dragonfly",
            Kind::Other => "program",
        }
    }

    /// Arguments for one thread per core, no persistence, loopback only, and no port other than `port`, since several
    /// run at once.
    pub fn arguments(self, port: u16, cores: &[usize], limit_mib: u64) -> Vec<String> {
        let (threads, list) = (cores.len(), Vec::from_iter(cores.iter().map(usize::to_string)).join(","));
        let pinion = |resp: u16, memcached: u16| {
            let ports = format!("--port {resp} --memcached-port {memcached}");
            let options = format!("{ports} --cores {list} --maxmemory {limit_mib}mb --metrics-bind");
            // An empty argument disables the metrics, which would bind their default port.
            options.split(' ').map(String::from).chain([String::new()]).collect::<Vec<String>>()
        };
        let text = match self {
            Kind::Pinion => return pinion(port, 0),
            Kind::PinionMemcached => return pinion(0, port),
            Kind::PinionGlommio => return [vec!["--runtime".into(), "glommio".into()], pinion(port, 0)].concat(),
            Kind::Floor => format!("floor --port {port} --core {list}"),
            // Redis and Valkey get no memory limit, because they are fastest without one.
            Kind::Redis | Kind::Valkey => {
                let io = match threads {
                    1 => String::new(),
                    _ => format!(" --io-threads {threads} --io-threads-do-reads yes"),
                };
                let options = format!("--port {port} --bind 127.0.0.1{io} --appendonly no --daemonize no --save");
                // `--save` takes an empty argument, which disables snapshots.
                return options.split(' ').map(String::from).chain([String::new()]).collect();
            }
            Kind::Memcached => {
                // memcached needs an extra flag to run as root.
                let user = if rustix::process::geteuid().is_root() { " -u root" } else { "" };
                format!("-l 127.0.0.1 -p {port} -U 0 -t {threads} -c 20000 -m {limit_mib}{user}")
            }
            Kind::Pogocache => {
                format!("-h 127.0.0.1 -p {port} --threads {threads} --maxconns 20000 --maxmemory {limit_mib}mb")
            }
            Kind::Other => return Vec::new(),
            Kind::Dragonfly => {
                let files = "--dbfilename= --version_check=false --logtostderr";
                format!("--bind 127.0.0.1 --port {port} --proactor_threads {threads} --maxmemory {limit_mib}mb {files}")
            }
        };
        text.split(' ').map(String::from).collect()
    }
}

/// A server that is installed.
#[derive(Clone, Debug)]
pub struct Peer {
    /// Its name in reports.
    pub name: String,
    /// How it is started.
    pub kind: Kind,
    /// The program and any arguments that precede ours.
    pub command: Vec<String>,
}

impl Peer {
    /// The server whose program the user has given.
    pub fn at(name: &str, kind: Kind, program: &Path) -> io::Result<Peer> {
        let missing = || io::Error::other(format!("{}: no such program", program.display()));
        Ok(Peer { name: name.to_owned(), kind, command: vec![locate(program).ok_or_else(missing)?] })
    }

    /// The program and all its arguments.
    pub fn args(&self, port: u16, cores: &[usize], limit_mib: u64) -> Vec<String> {
        let given = self.command.iter().map(|word| word.replace(PORT, &port.to_string()));
        let own = if is_verbatim(&self.command) { Vec::new() } else { self.kind.arguments(port, cores, limit_mib) };
        given.chain(own).collect()
    }

    /// Name, version and program, for reports.
    pub fn describe(&self) -> String {
        let version = match self.kind {
            _ if is_verbatim(&self.command) => String::new(),
            Kind::Floor => env!("CARGO_PKG_VERSION").to_owned(),
            Kind::Pinion
            | Kind::PinionMemcached
            | Kind::PinionGlommio
            | Kind::Redis
            | Kind::Valkey
            | Kind::Memcached
            | Kind::Pogocache
            | Kind::Dragonfly
            | Kind::Other => self.version().unwrap_or_default(),
        };
        format!("{}: {version} ({})", self.name, self.command.join(" "))
    }

    fn version(&self) -> Option<String> {
        let (program, rest) = self.command.split_first()?;
        let output = Command::new(program).args(rest).arg("--version").stdin(Stdio::null()).output().ok()?;
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        // "Redis server v=7.0.15 sha=...", "memcached 1.6.45", "pinion 0.1.0"
        let word = text
            .split_whitespace()
            .find(|word| word.trim_start_matches("v=").starts_with(|c: char| c.is_ascii_digit()))?;
        Some(word.trim_start_matches("v=").to_owned())
    }
}

/// Resolves `names` and `programs` (NAME=PROGRAM ARGS). Returns the installed servers, and a message for each missing
/// one.
pub fn find_all(names: &[String], programs: &[String]) -> io::Result<(Vec<Peer>, Vec<String>)> {
    let mut wanted: Vec<(String, Option<Vec<String>>)> = names.iter().map(|name| (name.clone(), None)).collect();
    for program in programs {
        let invalid =
            || io::Error::new(io::ErrorKind::InvalidInput, format!("--server {program}: expected NAME=PROGRAM"));
        let (name, command) = program.split_once('=').ok_or_else(invalid)?;
        let command: Vec<String> = command.split_whitespace().map(String::from).collect();
        if command.is_empty() {
            return Err(invalid());
        }
        match wanted.iter_mut().find(|(wanted, _)| wanted == name) {
            Some((_, given)) => *given = Some(command),
            None => wanted.push((name.to_owned(), Some(command))),
        }
    }
    let mut peers = Vec::new();
    let mut absent = Vec::new();
    for (name, command) in wanted {
        let other = command.as_deref().is_some_and(is_verbatim).then_some(Kind::Other);
        let kind = Kind::of(&name).or(other).ok_or_else(|| unknown(&name))?;
        let located = |words: Vec<String>| Some([&[locate(Path::new(&words[0]))?], &words[1..]].concat());
        match command.map_or_else(|| Some(vec![find(kind)?]), located) {
            Some(command) => match missing_feature(kind, &command) {
                None => peers.push(Peer { name, kind, command }),
                Some(missing_feature) => absent.push(format!("{name}: {missing_feature}")),
            },
            None => absent.push(format!("{name}: no {} next to pinion-bench or on PATH", kind.program())),
        }
    }
    Ok((peers, absent))
}

/// True if a command contains the port placeholder, and so runs verbatim.
fn is_verbatim(command: &[String]) -> bool {
    command.iter().any(|word| word.contains(PORT))
}

/// The program's own error message if it lacks a required feature.
fn missing_feature(kind: Kind, command: &[String]) -> Option<String> {
    if kind != Kind::PinionGlommio {
        return None;
    }
    let (program, rest) = command.split_first()?;
    let output = Command::new(program).args(rest).args(["--runtime", "glommio", "--check-config"]).output();
    match output {
        Ok(output) if output.status.success() => None,
        Ok(output) => Some(String::from_utf8_lossy(&output.stderr).lines().next().unwrap_or_default().to_owned()),
        Err(error) => Some(format!("cannot run {program}: {error}")),
    }
}

fn unknown(name: &str) -> io::Error {
    let names = Kind::ALL.map(Kind::name).join(", ");
    let line = format!("server `{name}`: its name must begin with one of {names}, or its command must have {PORT}");
    io::Error::new(io::ErrorKind::InvalidInput, line)
}

/// Finds the program for a kind of server, next to this program or on PATH.
fn find(kind: Kind) -> Option<String> {
    let path = match kind.program() {
        _ if kind == Kind::Floor => env::current_exe().ok(),
        "pinion" => program::pinion(),
        name => on_path(name),
    };
    Some(path?.to_string_lossy().into_owned())
}

/// The absolute path of a program, because servers are started in another directory. A bare name is looked up on PATH.
pub fn locate(program: &Path) -> Option<String> {
    let path = match program.components().count() {
        1 => on_path(program.to_str()?),
        _ => std::path::absolute(program).ok().filter(|path| is_program(path)),
    };
    Some(path?.to_string_lossy().into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_begins_with_its_kind() {
        assert_eq!(Kind::of("valkey-je"), Some(Kind::Valkey));
        assert_eq!(Kind::of("pinion"), Some(Kind::Pinion));
        assert_eq!(Kind::of("pinion-memcached"), Some(Kind::PinionMemcached));
        assert_eq!(Kind::of("pinion-glommio-2"), Some(Kind::PinionGlommio));
        assert_eq!(Kind::of("pinion-next"), Some(Kind::Pinion));
        assert_eq!(Kind::of("nginx"), None);
    }

    #[test]
    fn a_program_replaces_or_adds_a_server() {
        let names = ["redis".to_owned()];
        let programs = ["redis=sh -c".to_owned(), "redis-2=sh".to_owned(), "pinion-x=/no/such/program".to_owned()];
        let (peers, absent) = find_all(&names, &programs).unwrap();
        assert_eq!(peers.iter().map(|peer| peer.name.as_str()).collect::<Vec<_>>(), ["redis", "redis-2"]);
        assert_eq!(peers[0].command[1..], ["-c"]);
        assert_eq!(absent.len(), 1);
    }

    #[test]
    fn a_command_with_the_port_is_run_as_it_is() {
        let (peers, _) = find_all(&[], &["kv=sh --listen=:{port}".into(), "memcached-2=sh -p {port}".into()]).unwrap();
        let seen = |peer: &Peer| (peer.kind.protocol(), peer.args(7, &[0], 1)[1..].join(" "));
        assert_eq!(seen(&peers[0]), (Protocol::Resp, "--listen=:7".to_owned()));
        assert_eq!(seen(&peers[1]), (Protocol::MemcacheText, "-p 7".to_owned()));
    }

    #[test]
    fn invalid_server_names_are_rejected() {
        for program in ["redis", "redis=", "nginx=/usr/sbin/nginx"] {
            assert!(find_all(&[], &[program.to_owned()]).is_err(), "{program}");
        }
    }

    #[test]
    fn pinion_listens_on_one_port_only() {
        for (kind, ports) in [
            (Kind::Pinion, ["--port 7", "--memcached-port 0"]),
            (Kind::PinionGlommio, ["--port 7", "--memcached-port 0"]),
            (Kind::PinionMemcached, ["--port 0", "--memcached-port 7"]),
        ] {
            let arguments = kind.arguments(7, &[0], 1);
            let pairs: Vec<String> = arguments.windows(2).map(|pair| pair.join(" ")).collect();
            for pair in ports.into_iter().chain(["--metrics-bind "]) {
                assert!(pairs.iter().any(|found| found == pair), "{kind:?}: {pair}: {arguments:?}");
            }
        }
    }

    #[test]
    fn redis_runs_without_persistence() {
        assert_eq!(Kind::Redis.arguments(1, &[0], 1).last().map(String::as_str), Some(""));
    }

    #[test]
    fn every_server_gets_a_thread_for_each_core() {
        for (kind, flag) in [
            (Kind::Pinion, "--cores 2,3,5 "),
            (Kind::Valkey, "--io-threads 3 "),
            (Kind::Redis, "--io-threads 3 "),
            (Kind::Memcached, "-t 3 "),
            (Kind::Pogocache, "--threads 3 "),
            (Kind::Dragonfly, "--proactor_threads 3 "),
        ] {
            assert!(kind.arguments(7, &[2, 3, 5], 1).join(" ").contains(flag), "{kind:?}");
        }
    }
}
