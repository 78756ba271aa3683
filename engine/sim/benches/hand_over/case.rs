//! Runs one case of the model: creates the keys, warms up, and measures.
//!
//! The load comes in rounds. In each, every connection sends one pipeline at the same time, as on a saturated server,
//! and the cores run until all have their replies. The clock advances between rounds.

use pinion_sim::prompt::CONNECTIONS_PER_CORE;

use pinion_sim::prompt::{Feed, Follower};

use crate::node::Node;
use crate::workload::{Requests, Workload};

/// Requests per core before the measurement, so that buffers and pools have their final sizes.
const WARM_UP_REQUESTS: usize = 3_200;
/// The same if some keys are hot. Each core has to find them.
const SKEWED_WARM_UP_REQUESTS: usize = 64_000;
/// The clock advances as if each core served one request in this time.
const REQUEST_US: u64 = 1;

/// One line of the table.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Case {
    pub workload: Workload,
    pub core_count: usize,
    pub depth: usize,
    /// The least number of measured requests per core.
    pub requests_per_core: usize,
}

/// The costs of a case, per request.
#[derive(Clone, Copy)]
pub struct Costs {
    /// The time of all cores together.
    pub ns: f64,
    pub hand_offs: f64,
    pub loans: f64,
    /// The cores that have stopped to lend their shards.
    pub lenders: f64,
}

impl Case {
    /// The number of measured requests on all cores.
    pub fn request_count(self) -> usize {
        self.rounds_for(self.requests_per_core) * self.round_requests() * self.core_count
    }

    /// Runs the case, and calls `begin` between the warm-up and the measurement.
    pub fn run(self, begin: impl FnOnce()) -> Costs {
        let warm_up =
            self.rounds_for(if self.workload.is_skewed() { SKEWED_WARM_UP_REQUESTS } else { WARM_UP_REQUESTS });
        let rounds = self.rounds_for(self.requests_per_core);
        let mut requests = Requests::new(self.workload, self.core_count);
        let mut node = requests.start_node();
        let mut feed =
            (self.workload == Workload::Primary || self.workload.is_replica()).then(|| Feed::attach(&mut node.cores));
        let replica = self.workload.is_replica().then(|| requests.start_node());
        let mut serve = |node: &mut Node| {
            node.round(self.depth, |core, out| requests.write(core, out));
            feed.as_mut().map(Feed::take).unwrap_or_default()
        };
        let Some(mut replica) = replica else {
            return self.measure(&mut node, [warm_up, rounds], begin, |node| drop(serve(node)));
        };
        // The primary runs first, so that its work is not counted.
        let mut streams = Vec::from_iter((0..warm_up + rounds).map(|_| serve(&mut node))).into_iter();
        let mut follower = Follower::attach(&mut replica.cores);
        replica.read_inboxes();
        self.measure(&mut replica, [warm_up, rounds], begin, |replica| {
            replica.apply(&mut follower, streams.next().expect("each round has its stream"));
        })
    }

    fn measure(
        self,
        node: &mut Node,
        [warm_up, rounds]: [usize; 2],
        begin: impl FnOnce(),
        mut round: impl FnMut(&mut Node),
    ) -> Costs {
        let mut run = |count| {
            for _ in 0..count {
                node.time.pass(self.round_requests() as u64 * REQUEST_US);
                round(node);
            }
            node.counts()
        };
        let before = run(warm_up);
        begin();
        let (after, requests) = (run(rounds), self.request_count() as f64);
        Costs {
            ns: after.elapsed.saturating_sub(before.elapsed).as_nanos() as f64 / requests,
            hand_offs: (after.forwarded_requests - before.forwarded_requests) as f64 / requests,
            loans: (after.loans - before.loans) as f64 / requests,
            lenders: (after.lenders - before.lenders) as f64 / requests,
        }
    }

    /// Requests per core in one round.
    fn round_requests(self) -> usize {
        CONNECTIONS_PER_CORE * self.depth
    }

    fn rounds_for(self, requests_per_core: usize) -> usize {
        requests_per_core.div_ceil(self.round_requests())
    }
}
