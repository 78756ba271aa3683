//! A `nodes.conf` that cannot be written for a while costs no key at the next start.

use std::fs;
use std::path::PathBuf;

use cluster_sim::chaos::{Cluster, Kind, Settings};
use redis::Value;

use crate::episodes::{one_shard, pass};
use crate::members::simulated;

const FAILOVER: Kind = Kind::Command("CLUSTER FAILOVER");

fn with_aof() -> Settings {
    Settings { persistence: "--appendonly=yes --appendfsync=always", ..Settings::default() }
}

/// Makes only a node's `nodes.conf` unwritable, until the returned directory is removed.
fn obstruct(cluster: &Cluster, node: usize) -> PathBuf {
    let path = cluster.directory(node).join("nodes.temp");
    fs::create_dir(&path).unwrap();
    path
}

#[test]
fn a_failed_write_is_retried() {
    simulated(|| {
        let cluster = one_shard(Settings::default());
        let shard = &cluster.survey().shards[0];
        let obstacle = obstruct(&cluster, shard[0]);
        pass(&cluster, &[(shard[1], FAILOVER, 0, 2000)]);
        fs::remove_dir(&obstacle).unwrap();
        cluster.server(shard[0]).log_line("nodes.conf can be written again");
        assert!(fs::read_to_string(obstacle.with_extension("conf")).unwrap().contains("myself,slave"));
        assert_eq!(cluster.server(shard[0]).log().matches("cannot write").count(), 1);
    });
}

#[test]
fn a_primary_keeps_its_keys_if_the_file_has_missed_its_time_as_a_replica() {
    simulated(|| {
        let cluster = one_shard(with_aof());
        let shard = &cluster.survey().shards[0];
        cluster.server(shard[0]).client().send(&["SET old v", "WAIT 2 0"]);
        let obstacle = obstruct(&cluster, shard[0]);
        [shard[1], shard[0]].into_iter().for_each(|node| pass(&cluster, &[(node, FAILOVER, 0, 500)]));
        cluster.server(shard[0]).kill();
        fs::remove_dir(obstacle).unwrap();
        pass(&cluster, &[(shard[0], Kind::Crash, 0, 0)]);
        assert_eq!(cluster.survey().shards[0][0], shard[0]);
        assert_eq!(cluster.server(shard[0]).client().send(&["EXISTS old"]), [Value::Int(1)]);
    });
}

#[test]
fn a_migration_waits_until_its_target_can_write_the_file() {
    simulated(|| {
        let cluster = Cluster::form(Settings { node_count: 3, replicas: 0, ..with_aof() });
        let ([source, target, _], slot) = (cluster.survey().shards.map(|shard| shard[0]), cache::slot(b"b"));
        let id = cluster.server(target).state().unwrap().clustering.as_ref().unwrap().cluster_state().own;
        let obstacle = obstruct(&cluster, target);
        cluster.server(source).client().send(&["SET b v", &format!("PINION MOVE-SLOTS {id} {slot} {slot}")]);
        cluster.server(source).log_line("the target cannot write its cluster-config-file");
        assert_eq!(cluster.survey().shards[0][0], source);
        fs::remove_dir(obstacle).unwrap();
        cluster.server(source).log_line("migrated 1 slots");
        pass(&cluster, &[(target, Kind::Crash, 0, 100)]);
        assert_eq!(cluster.server(target).client().send(&["EXISTS b"]), [Value::Int(1)]);
    });
}
