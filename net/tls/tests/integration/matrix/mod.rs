//! Compares the verdicts on the certificates of `setups.txt` with those of Redis. The other side is always `openssl`.

use std::fs;
use std::io::{BufRead, BufReader, IoSlice, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use testkit::{Authority, WAIT_TIMEOUT, wait_until};
use tls::{ClientAuth, Config, KeyPairFiles, Options, Service, Session, Target};

#[test]
#[ignore = "needs redis-server and openssl"]
fn keys_are_judged_as_by_redis() {
    compare("[keys]");
}

#[test]
#[ignore = "needs redis-server and openssl"]
fn signatures_are_judged_as_by_redis() {
    compare("[signatures]");
}

#[test]
#[ignore = "needs redis-server and openssl"]
fn chains_are_judged_as_by_redis() {
    compare("[chains]");
}

#[test]
#[ignore = "needs redis-server and openssl"]
fn usages_and_limits_are_judged_as_by_redis() {
    compare("[limits]");
}

#[test]
#[ignore = "needs redis-server and openssl"]
fn name_constraints_are_judged_as_by_redis() {
    compare("[names]");
}

/// The directory with the files of one setup.
pub struct Setup(pub PathBuf);

/// Whose certificate the setup's leaf is.
#[derive(Clone, Copy, PartialEq)]
enum Holder {
    Client,
    Own,
    Primary,
}

impl Setup {
    pub fn make(parent: &Path, commands: &str) -> Setup {
        let directory = tempfile::tempdir_in(parent).unwrap().keep();
        let script = format!("{}\n{commands}\nfinish", include_str!("prelude.sh"));
        let output = Command::new("bash").args(["-ec", &script]).current_dir(&directory).output().unwrap();
        assert!(output.status.success(), "{commands}: {}", String::from_utf8_lossy(&output.stderr));
        Setup(directory)
    }

    pub fn options(&self) -> Options {
        let [certificate, key, cas] = ["chain", "key", "cas"].map(|name| self.0.join(name));
        Options {
            server: Some(KeyPairFiles { certificate, key, passphrase: Some("secret".to_owned()) }),
            ca_file: cas.is_file().then(|| cas.clone()),
            ca_directory: cas.is_dir().then_some(cas),
            ..Options::default()
        }
    }

    fn openssl(&self, line: &str, holder: Holder) -> Process {
        let mut command = Command::new("openssl");
        command.args(line.split(' ')).args(["-no-CAfile", "-no-CApath", "-no-CAstore"]).current_dir(&self.0);
        command.args(self.0.join("tls1_2").exists().then_some("-tls1_2"));
        if holder == Holder::Own {
            command.args(["-CAfile", "trusted", "-verify_return_error"]);
        } else {
            command.args(["-cert", "chain", "-key", "key", "-cipher", "DEFAULT:@SECLEVEL=0"]);
            if !fs::read(self.0.join("rest")).unwrap().is_empty() {
                command.args(["-cert_chain", "rest"]);
            }
        }
        Process(command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap())
    }

    /// True if a client gets a reply from `port` while `serve` runs.
    fn client_is_served(&self, holder: Holder, port: u16, serve: impl FnOnce()) -> bool {
        let mut client = self.openssl(&format!("s_client -quiet -connect 127.0.0.1:{port}"), holder);
        // It may have been refused already.
        _ = client.0.stdin.take().unwrap().write_all(b"QUIT\r\n");
        serve();
        client.lines().any(|line| line == "+OK")
    }

    /// True if a primary gets a request after `connect` has been called with its port.
    fn primary_is_asked(&self, connect: impl FnOnce(u16)) -> bool {
        let mut primary = self.openssl("s_server -accept 127.0.0.1:0 -naccept 1 -num_tickets 0", Holder::Primary);
        let mut lines = primary.lines();
        connect(lines.find_map(|line| line.strip_prefix("ACCEPT 127.0.0.1:")?.parse().ok()).unwrap());
        lines.any(|line| line == "PING")
    }
}

fn compare(group: &str) {
    let (directory, authority) = (tempfile::tempdir().unwrap(), Authority::default());
    let neutral = authority.issue("neutral").options();
    let (mut redis, mut wrong) = (Redis::start(directory.path(), &neutral), Vec::new());
    let (_, rows) = include_str!("setups.txt").split_once(group).unwrap();
    for row in rows.lines().skip(1).take_while(|row| !row.is_empty()) {
        let (expected, (name, commands)) = (&row[..3], row[4..].split_once(": ").unwrap());
        let setup = Setup::make(directory.path(), commands);
        let mut verdict = |holder| {
            let mut options = setup.options();
            if holder != Holder::Own {
                options.server.clone_from(&neutral.server);
            }
            if holder != Holder::Client {
                options.client_auth = ClientAuth::No;
            }
            let own = own_verdict(&setup, holder, &options);
            if redis.accepts(&setup, holder, &options) == (own == 'A') { own } else { own.to_ascii_lowercase() }
        };
        let columns = expected.chars().zip([Holder::Client, Holder::Own, Holder::Primary]);
        let found: String = columns.map(|(letter, holder)| if letter == '-' { '-' } else { verdict(holder) }).collect();
        println!("{found} {name}");
        wrong.extend((found != expected).then(|| format!("{name}: {found} instead of {expected}")));
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

fn own_verdict(setup: &Setup, holder: Holder, options: &Options) -> char {
    let Ok(config) = Config::load(options).inspect_err(|error| println!("    {error}")) else { return 'L' };
    let mut socket = None;
    let is_accepted = if holder == Holder::Primary {
        setup.primary_is_asked(|port| {
            let socket = socket.insert(TcpStream::connect(("127.0.0.1", port)).unwrap());
            greet(config.connect(Target::Server, "").unwrap(), socket, b"PING\r\n");
        })
    } else {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        listener.set_nonblocking(true).unwrap();
        setup.client_is_served(holder, listener.local_addr().unwrap().port(), || {
            wait_until("openssl connects", || listener.accept().map(|(accepted, _)| socket = Some(accepted)).is_ok());
            greet(config.accept(Service::Clients).unwrap(), socket.as_mut().unwrap(), b"+OK\r\n");
        })
    };
    if is_accepted { 'A' } else { 'R' }
}

/// Sends `message` if the handshake succeeds.
fn greet(mut session: Session, socket: &mut TcpStream, message: &[u8]) {
    socket.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    let (mut input, mut output) = ([0; 4096], Vec::new());
    while session.is_handshaking() {
        session.take_output(&mut output);
        let sent = socket.write_all(&std::mem::take(&mut output));
        let Ok(count @ 1..) = sent.and_then(|()| socket.read(&mut input)) else { return };
        if let Err(failure) = session.open(&input[..count], &mut Vec::new()) {
            println!("    {failure}");
            _ = socket.shutdown(std::net::Shutdown::Both);
            return;
        }
    }
    session.seal(&[IoSlice::new(message)], &mut output);
    socket.write_all(&output).unwrap();
}

/// A child that is killed on drop.
struct Process(Child);

impl Process {
    fn lines(&mut self) -> impl Iterator<Item = String> + use<> {
        BufReader::new(self.0.stdout.take().unwrap()).lines().map_while(Result::ok)
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

struct Redis {
    _process: Process,
    admin: BufReader<UnixStream>,
    tls_port: u16,
}

impl Redis {
    fn start(directory: &Path, options: &Options) -> Redis {
        let mut command = Command::new("redis-server");
        command.args("--bind 127.0.0.1 --port 0 --unixsocket socket --tls-key-file-pass secret".split(' '));
        let process = Process(command.current_dir(directory).stdout(Stdio::null()).spawn().unwrap());
        let connect = || UnixStream::connect(directory.join("socket"));
        wait_until("Redis listens", || connect().is_ok());
        let mut redis = Redis { _process: process, admin: BufReader::new(connect().unwrap()), tls_port: 0 };
        assert!(redis.load(options));
        wait_until("Redis has a TLS port", || {
            redis.tls_port = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
            redis.run(&format!("CONFIG SET tls-port {}", redis.tls_port))
        });
        redis
    }

    fn run(&mut self, command: &str) -> bool {
        writeln!(self.admin.get_mut(), "{command}").unwrap();
        (&mut self.admin).lines().next().unwrap().unwrap().starts_with("+OK")
    }

    fn load(&mut self, options: &Options) -> bool {
        let KeyPairFiles { certificate, key, .. } = options.server.as_ref().unwrap();
        let [file, directory] = [&options.ca_file, &options.ca_directory].map(|it| it.clone().unwrap_or_default());
        let verifies = if options.client_auth == ClientAuth::No { "no" } else { "yes" };
        self.run(&format!(
            "CONFIG SET tls-cert-file {certificate:?} tls-key-file {key:?} tls-ca-cert-file {file:?} \
             tls-ca-cert-dir {directory:?} tls-auth-clients {verifies} tls-replication yes"
        ))
    }

    fn accepts(&mut self, setup: &Setup, holder: Holder, options: &Options) -> bool {
        if !self.load(options) {
            return false;
        }
        if holder != Holder::Primary {
            return setup.client_is_served(holder, self.tls_port, || ());
        }
        let is_asked = setup.primary_is_asked(|port| assert!(self.run(&format!("REPLICAOF 127.0.0.1 {port}"))));
        assert!(self.run("REPLICAOF NO ONE"));
        is_asked
    }
}
