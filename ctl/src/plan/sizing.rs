//! Finds a product's cheapest nodes for a workload, and prices them.
//!
//! Absent on purpose: discounts, backups, load balancers, and the wear of SSDs.

use serde::Serialize;
use status::text::printable;

use super::table::{Engine, Instance, Product, Table};
use super::workload::Workload;

/// A cluster has at most this many nodes.
const NODES_MAX: u32 = 1000;
const HOURS_PER_MONTH: f64 = 730.0;
const GIB: f64 = (1_u64 << 30) as f64;
/// The protocol's and the network's headers of a request and its reply.
const HEADER_BYTES: f64 = 30.0;
const PACKET_BYTES: f64 = 2.0 * 66.0;
/// An item's header and padding on the SSD.
const SSD_ITEM_OVERHEAD_BYTES: f64 = 50.0;
/// The largest value of any type that goes to the SSD by default.
const SSD_ITEM_BYTES_MAX: f64 = (16 << 20) as f64;
/// The memory of an empty server.
const PROCESS_BYTES: f64 = 32e6;
/// The CPU time to decompress and to compress a KiB of a key that is not hot.
const COMPRESSION_KIB_US: [f64; 2] = [3.0, 10.0];
/// The parts of a price, in the order of `Plan::yearly`.
pub const COSTS: [&str; 5] = ["Compute", "Zone traffic", "Licence", "Operations", "Support"];

/// The nodes for one product.
#[derive(Serialize)]
pub struct Plan {
    pub product: String,
    pub instance: String,
    pub nodes: u32,
    pub primaries: u32,
    /// Of each node.
    pub cores: u32,
    pub maxmemory: u64,
    pub ssd_bytes: u64,
    /// The `l2-item-size`, which sizes the SSD's index.
    pub ssd_item_bytes: u64,
    /// The resource that is closest to its limit.
    pub limited_by: &'static str,
    /// The rate at which the primaries' cores are saturated.
    pub requests_per_s_max: f64,
    /// The CPU time per second that the primaries use together.
    pub busy_cores: f64,
    pub ssd_reads_per_s: f64,
    #[serde(serialize_with = "by_name")]
    pub yearly: [f64; COSTS.len()],
    pub yearly_total: f64,
}

/// The cheapest plan; `None` if no cluster is large enough.
pub fn cheapest(table: &Table, product: &Product, workload: &Workload) -> Option<Plan> {
    let plans = table.instances[&product.instances].iter().filter_map(|(name, instance)| {
        let choice = Choice { table, product, engine: &table.engine[&product.engine], name, instance, workload };
        (1..=NODES_MAX / (1 + workload.replicas)).find_map(|primaries| choice.plan(primaries))
    });
    plans.min_by(|one, other| one.yearly_total.total_cmp(&other.yearly_total))
}

/// A product on one type of instance.
struct Choice<'a> {
    table: &'a Table,
    product: &'a Product,
    engine: &'a Engine,
    name: &'a str,
    instance: &'a Instance,
    workload: &'a Workload,
}

/// Where the items are.
struct Storage {
    /// The share of the memory, or with a tier of the SSD, that they need.
    fullness: f64,
    /// Of all primaries; 0 without a tier.
    ssd_bytes: f64,
    ssd_reads_per_s: f64,
}

impl Choice<'_> {
    /// `None` if so many primaries are not enough.
    fn plan(&self, primaries: u32) -> Option<Plan> {
        let Choice { table, product, engine, instance, workload, .. } = self;
        let (count, rate, limits) = (f64::from(primaries), workload.requests_per_s, &table.limits);
        let (cores, maxmemory) =
            (count * f64::from(instance.vcpus), instance.memory_gib.0 * GIB * limits.memory_share.0);
        let storage = self.storage(count, (maxmemory - PROCESS_BYTES).max(0.0) * engine.fill_share.0 * count);
        let request_s = (self.request_us() + engine.ssd_read_us.0 * storage.ssd_reads_per_s / rate) / 1e6;
        let (client_bytes, replication_bytes) = self.traffic_per_s();
        let mbit_per_s = (client_bytes + replication_bytes) * 8.0 / 1e6 / count;
        let uses = [
            (storage.fullness, if storage.ssd_bytes > 0.0 { "SSD space" } else { "memory" }),
            (rate * request_s / (cores * limits.cpu_share.0), "CPU"),
            (mbit_per_s / (instance.mbit_per_s.0 * limits.network_share.0), "network"),
            (storage.ssd_reads_per_s / (cores * limits.ssd_reads_per_vcpu.0).max(f64::EPSILON), "SSD reads"),
        ];
        uses.iter().all(|(share, _)| *share <= 1.0).then_some(())?;
        let nodes =
            if workload.replicas > 0 { product.nodes_min.max(primaries * (1 + workload.replicas)) } else { primaries };
        // Requests that arrive while a core wakes up share that wakeup, so the cost per request falls with the rate.
        let (core_rate, wakeup_s) = (rate / cores, engine.wakeup_us.0 / 1e6 / workload.pipeline);
        let yearly = self.monthly(nodes, primaries).map(|monthly| (12.0 * monthly).round());
        Some(Plan {
            product: printable(product.name.as_bytes()),
            instance: printable(self.name.as_bytes()),
            nodes,
            primaries,
            cores: instance.vcpus,
            maxmemory: maxmemory as u64,
            ssd_bytes: (storage.ssd_bytes / count) as u64,
            ssd_item_bytes: ((self.stored_bytes() + SSD_ITEM_OVERHEAD_BYTES) as u64).clamp(64, 1 << 20),
            limited_by: uses.iter().max_by(|one, other| one.0.total_cmp(&other.0))?.1,
            requests_per_s_max: (cores / request_s).round(),
            busy_cores: rate * (request_s + wakeup_s) / (1.0 + core_rate * wakeup_s),
            ssd_reads_per_s: storage.ssd_reads_per_s.round(),
            yearly,
            yearly_total: yearly.iter().sum(),
        })
    }

    fn is_compressed(&self) -> bool {
        self.product.engine == "pinion" && self.workload.compressed_share < 1.0
    }

    fn stored_bytes(&self) -> f64 {
        self.workload.item_bytes * if self.is_compressed() { self.workload.compressed_share } else { 1.0 }
    }

    /// Uses the SSD only if `memory_bytes`, which is what items can have on all primaries, is too little.
    fn storage(&self, primaries: f64, memory_bytes: f64) -> Storage {
        let (item_bytes, cached_items) = (self.stored_bytes(), self.workload.cached_items);
        let held_bytes = item_bytes * (1.0 + self.engine.item_overhead_share.0) + self.engine.item_overhead_bytes.0;
        let in_memory =
            Storage { fullness: cached_items * held_bytes / memory_bytes, ssd_bytes: 0.0, ssd_reads_per_s: 0.0 };
        let may_use_ssd = self.workload.may_use_ssd && item_bytes <= SSD_ITEM_BYTES_MAX;
        let has_tier = may_use_ssd && self.instance.ssd_gb.0 > 0.0 && in_memory.fullness > 1.0;
        // The index may take half of the memory. Items that are promoted keep their copies on the SSD.
        let index_bytes = self.product.ssd_index_bytes.map(|bytes| bytes.0 * cached_items);
        let Some(index_bytes) = index_bytes.filter(|bytes| has_tier && *bytes <= memory_bytes / 2.0) else {
            return in_memory;
        };
        let memory_hit_ratio = self.workload.curve.hit_ratio_of((memory_bytes - index_bytes) / held_bytes);
        let reads_per_s = self.workload.requests_per_s * (1.0 - self.workload.write_share);
        let ssd_bytes = cached_items * (item_bytes + SSD_ITEM_OVERHEAD_BYTES) / self.engine.fill_share.0;
        Storage {
            fullness: ssd_bytes / (primaries * self.instance.ssd_gb.0 * 1e9 * self.table.limits.ssd_share.0),
            ssd_bytes,
            ssd_reads_per_s: reads_per_s * (self.workload.hit_ratio - memory_hit_ratio).max(0.0),
        }
    }

    /// The CPU time of a request on a saturated core. The part that a pipeline shares follows from two measurements.
    fn request_us(&self) -> f64 {
        let Engine { request_us, pipelined_us, kib_us, multi_core_factor, .. } = *self.engine;
        let shared_us = ((request_us.0 - pipelined_us.0) * 16.0 / 15.0).clamp(0.0, request_us.0);
        let factor = if self.instance.vcpus > 1 { multi_core_factor.0 } else { 1.0 };
        let us = (request_us.0 - shared_us + shared_us / self.workload.pipeline) * factor;
        let ([read_us, write_us], writes) = (COMPRESSION_KIB_US, self.workload.write_share);
        let codec_us = if self.is_compressed() { read_us * (1.0 - writes) + write_us * writes } else { 0.0 };
        (us + (kib_us.0 + codec_us) * self.workload.item_bytes / 1024.0).max(0.001)
    }

    /// The bytes to and from clients, and those to the wanted replicas.
    fn traffic_per_s(&self) -> (f64, f64) {
        let Workload { requests_per_s, item_bytes, write_share, pipeline, replicas, .. } = *self.workload;
        let payload = requests_per_s * (item_bytes + HEADER_BYTES);
        (payload + requests_per_s * PACKET_BYTES / pipeline, payload * write_share * f64::from(replicas))
    }

    /// Clients are spread over the zones, and read from the primaries.
    fn monthly(&self, nodes: u32, primaries: u32) -> [f64; COSTS.len()] {
        let (prices, product, zones) = (&self.table.prices, self.product, f64::from(self.workload.zones));
        let (client_bytes, replication_bytes) = self.traffic_per_s();
        let copies = f64::from(nodes - primaries) / f64::from((primaries * self.workload.replicas).max(1));
        let billed_bytes = client_bytes * (zones - 1.0) / zones * product.billed_ends.clients.0
            + replication_bytes * copies * (zones - 1.0).min(1.0) * product.billed_ends.replication.0;
        let traffic = billed_bytes * 3600.0 * HOURS_PER_MONTH / GIB * prices.zone_traffic_per_gb.0;
        let nodes = f64::from(nodes);
        let compute = nodes * self.instance.hourly.0 * HOURS_PER_MONTH;
        let hours = product.operations_hours.fixed.0 + nodes * product.operations_hours.per_node.0;
        [
            compute,
            traffic,
            nodes * product.licence_per_node.0,
            hours * prices.labor_per_hour.0,
            prices.support(compute + traffic),
        ]
    }
}

fn by_name<S: serde::Serializer>(costs: &[f64; COSTS.len()], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_map(COSTS.iter().map(|name| name.to_lowercase().replace(' ', "_")).zip(costs))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::workload::Curve;

    fn plan(product: usize, change: impl Fn(&mut Workload)) -> Option<Plan> {
        let (table, curve) = (Table::load(None).unwrap(), Curve::of_zipf(1e9, 0.99));
        let mut workload = Workload {
            requests_per_s: 1000.0,
            write_share: 0.1,
            pipeline: 1.0,
            item_bytes: 1000.0,
            hit_ratio: 1.0,
            cached_items: 1e5,
            zones: 1,
            replicas: 0,
            may_use_ssd: true,
            compressed_share: 1.0,
            is_guessed: false,
            curve,
        };
        change(&mut workload);
        cheapest(&table, &table.product[product], &workload)
    }

    #[test]
    fn a_small_cache_gets_the_smallest_node_and_failover_needs_three() {
        let single = plan(0, |_| {}).unwrap();
        assert_eq!(
            (&single.instance[..], single.nodes, single.yearly),
            ("c7g.medium", 1, [318.0, 0.0, 0.0, 6732.0, 348.0])
        );
        let zoned = |product| plan(product, |it| (it.zones, it.replicas) = (3, 1)).unwrap();
        assert_eq!([zoned(0).nodes, zoned(3).nodes], [3, 2]);
        assert!(zoned(0).yearly[1] > 2.0 * zoned(3).yearly[1] && zoned(3).yearly[1] > 0.0);
    }

    #[test]
    fn each_resource_can_be_the_limit() {
        let limit = |change: fn(&mut Workload)| plan(0, change).map(|plan| (plan.limited_by, plan.ssd_bytes > 0));
        assert_eq!(limit(|it| it.cached_items = 1e9), Some(("SSD space", true)));
        assert_eq!(limit(|it| (it.cached_items, it.may_use_ssd) = (1e9, false)), Some(("memory", false)));
        assert_eq!(limit(|it| it.requests_per_s = 1e6), Some(("network", false)));
        assert_eq!(limit(|it| (it.requests_per_s, it.item_bytes) = (1e7, 10.0)), Some(("CPU", false)));
        assert_eq!(limit(|it| (it.requests_per_s, it.item_bytes) = (1.0, 2e7)), Some(("memory", false)));
        assert_eq!(limit(|it| it.cached_items = 1e14), None);
    }
}
