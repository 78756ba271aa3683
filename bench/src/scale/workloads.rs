//! The workloads of `scale`, and how a server is prepared for each.

use std::io;
use std::sync::atomic::AtomicBool;

use client::Connection;
use harness::keys::Popularity;
use harness::query::Query as _;

use crate::load;
use crate::load::protocol::Protocol;
use crate::load::target::Target;
use crate::load::workload::Workload;

const ZIPF_ALPHA: f64 = 1.2;
const SCRIPT: &str = "return redis.call('INCR', KEYS[1])";
/// The SHA-1 of [`SCRIPT`].
const SCRIPT_SHA: &str = "61636018f4e6b5817b89791bbed242f93fa089e3";
/// Few enough streams that they soon reach their maximum length, after which memory stays constant.
const STREAMS_MAX: u64 = 1000;

/// A workload. A transaction, or an XADD with its XREADGROUP, counts as one request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Kind {
    /// One SET per ten GETs, of equally popular keys
    Uniform,
    /// One SET per ten GETs, with Zipf 1.2 popularity
    Zipf,
    /// MSET of two unrelated keys
    Mset,
    /// EVALSHA of a script that increments its key
    Evalsha,
    /// MULTI, INCR, EXPIRE, EXEC
    Multi,
    /// XADD, then XREADGROUP on the same stream
    Stream,
}

impl Kind {
    /// Its name in the table.
    pub fn title(self) -> &'static str {
        match self {
            Kind::Uniform => "GET, SET: uniform",
            Kind::Zipf => "GET, SET: Zipf 1.2",
            Kind::Mset => "MSET of two keys",
            Kind::Evalsha => "EVALSHA",
            Kind::Multi => "MULTI, INCR, EXPIRE, EXEC",
            Kind::Stream => "XADD, XREADGROUP",
        }
    }

    /// The pipeline depths that it runs with by default.
    pub fn pipelines(self) -> &'static [u32] {
        match self {
            Kind::Uniform | Kind::Zipf => &[1, 16],
            Kind::Mset | Kind::Evalsha | Kind::Multi | Kind::Stream => &[16],
        }
    }

    /// The requests, on at most `key_count` keys.
    pub fn workload(self, key_count: u64) -> Workload {
        let plain = Workload { key_count, ..Workload::default() };
        let template = |text: &str| text.parse().expect("our own commands are well-formed");
        let sequence = |commands: &[&str]| Workload {
            commands: commands.iter().map(|text| (template(text), 1.0)).collect(),
            is_sequence: true,
            ..plain.clone()
        };
        match self {
            Kind::Uniform => plain,
            Kind::Zipf => Workload { popularity: Popularity::Zipf { alpha: ZIPF_ALPHA }, ..plain },
            Kind::Mset => sequence(&["MSET __key__ __data__ other:__number__ __data__"]),
            Kind::Evalsha => Workload {
                filling: vec![template("SET __key__ 0")],
                ..sequence(&[&format!("EVALSHA {SCRIPT_SHA} 1 __key__")])
            },
            Kind::Multi => Workload {
                filling: vec![template("SET __key__ 0 EX 3600")],
                ..sequence(&["MULTI", "INCR __key__", "EXPIRE __key__ 3600", "EXEC"])
            },
            Kind::Stream => Workload {
                key_count: key_count.min(STREAMS_MAX),
                filling: vec![template("XGROUP CREATE __key__ group $ MKSTREAM")],
                ..sequence(&[
                    "XADD __key__ MAXLEN ~ 100 * field __data__",
                    "XREADGROUP GROUP group consumer COUNT 1 NOACK STREAMS __key__ >",
                ])
            },
        }
    }

    /// Creates the keys of `workload` on a new server, and loads the script.
    pub fn prepare(self, target: &Target, workload: &Workload, stop: &AtomicBool) -> io::Result<()> {
        if self == Kind::Evalsha {
            Connection::new(target.connect()?).text(&["SCRIPT", "LOAD", SCRIPT])?;
        }
        load::fill_with(target, Protocol::Resp, workload, stop).map(drop)
    }
}
