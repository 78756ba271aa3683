//! Checks that every INFO field is either measured or documented as a constant.

use std::collections::BTreeMap;
use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};

use redis::Connection;
use testkit::{Server, run, wait_for_field, wait_until};

const METRICS_PAGE: &str = include_str!("../../../../docs/reference/metrics.md");

type Fields = BTreeMap<String, String>;

fn info(client: &mut Connection) -> Fields {
    let text: String = redis::cmd("INFO").arg("everything").query(client).expect("INFO replies");
    text.lines().filter_map(|line| line.split_once(':')).map(|(name, value)| (name.into(), value.into())).collect()
}

fn number(client: &mut Connection, name: &str) -> f64 {
    info(client)[name].parse().expect("a number")
}

/// Polls until a field is at least `least`.
fn wait_until_reaches(client: &mut Connection, name: &str, least: f64) {
    wait_until(format_args!("{name} reaches {least}"), || number(client, name) >= least);
}

fn documented_constants() -> Fields {
    let (_, section) = METRICS_PAGE.split_once("### Constants kept for tools").expect("the section exists");
    let rows = section.lines().take_while(|line| !line.starts_with('#')).filter(|line| line.starts_with("| `"));
    let cells = rows.map(|row| row.split('`').collect::<Vec<_>>());
    cells.map(|cells| (cells[1].into(), cells[3].into())).collect()
}

/// The entries `"name": literal,` in the code that prints INFO.
fn literals_in_source() -> Fields {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../admin/src/server/info");
    let files = fs::read_dir(&directory).expect("the sources are there").map(|file| file.expect("readable").path());
    let read = |path: PathBuf| fs::read_to_string(path).expect("readable");
    let source: String = files.chain([directory.with_extension("rs")]).map(read).collect();
    let literal = |line: &str| {
        let line = line.trim().trim_start_matches("fields!(text, ").trim_end_matches([',', ')', ';']);
        let (name, value) = line.strip_prefix('"')?.split_once("\": ")?;
        let is_literal = value.starts_with('"') || value.parse::<f64>().is_ok();
        is_literal.then(|| (name.into(), value.trim_matches('"').into()))
    };
    source.lines().filter_map(literal).collect()
}

#[test]
fn the_documented_constants_are_exactly_those_that_info_prints() {
    let documented = documented_constants();
    assert_eq!(literals_in_source(), documented, "measure the field, or list it in docs/reference/metrics.md");
    let server = Server::start(&[]);
    let printed = info(&mut server.client());
    for (name, value) in &documented {
        assert_eq!(printed.get(name), Some(value), "{name}");
    }
}

#[test]
fn syncs_and_replication_traffic_are_counted_until_a_reset() {
    const VALUE_BYTES: usize = 100_000;
    let primary = Server::start(&[]);
    let replica = Server::start(&["--replicaof", &format!("127.0.0.1 {}", primary.port)]);
    let (mut writer, mut reader) = (primary.client(), replica.client());
    wait_until_reaches(&mut writer, "sync_full", 1.0);
    wait_for_field(&mut reader, "master_link_status", "up");
    run(&mut writer, &format!("SET k {}", "x".repeat(VALUE_BYTES)));
    assert_eq!(run(&mut writer, "WAIT 1 0"), "int(1)");
    for (client, direction) in [(&mut writer, "output"), (&mut reader, "input")] {
        wait_until_reaches(client, &format!("total_net_repl_{direction}_bytes"), VALUE_BYTES as f64);
    }
    wait_until_reaches(&mut writer, "mem_replication_backlog", VALUE_BYTES as f64);
    // The count is per process, not per core.
    assert_eq!(
        ["sync_full", "sync_partial_ok", "sync_partial_err"].map(|name| number(&mut writer, name)),
        [1., 0., 0.]
    );

    let fields = info(&mut reader);
    let offset: u64 = fields["slave_repl_offset"].parse().unwrap();
    for (id, counter) in [(fields["master_replid"].clone(), "sync_partial_ok"), ("a".repeat(40), "sync_partial_err")] {
        let mut link = primary.connect();
        link.write_all(&redis::cmd("PSYNC").arg(id).arg(offset + 1).get_packed_command()).unwrap();
        wait_until_reaches(&mut writer, counter, 1.0);
    }
    wait_until_reaches(&mut writer, "sync_full", 2.0);

    for (client, direction) in [(&mut writer, "output"), (&mut reader, "input")] {
        run(client, "CONFIG RESETSTAT");
        for name in ["sync_full", "sync_partial_ok", "sync_partial_err"] {
            assert_eq!(number(client, name), 0.0, "{name}");
        }
        assert!(number(client, &format!("total_net_repl_{direction}_bytes")) < VALUE_BYTES as f64);
    }
    for (client, direction) in [(&mut primary.client(), "output"), (&mut reader, "input")] {
        wait_until(format_args!("the {direction} rate is above 0"), || {
            run(&mut writer, "INCR n");
            number(client, &format!("instantaneous_{direction}_repl_kbps")) > 0.0
        });
    }
}

#[test]
fn the_memory_that_a_lagging_replica_holds_is_reported_apart_from_clients() {
    const MEGABYTE: f64 = 1_048_576.0;
    let primary = Server::start(&["--repl-backlog-size", "1mb"]);
    let mut client = primary.client();
    let mut unread_link = primary.connect();
    unread_link.write_all(&redis::cmd("PSYNC").arg("?").arg(-1).get_packed_command()).unwrap();
    let is_online = |fields: Fields| fields.get("slave0").is_some_and(|line| !line.contains("wait_bgsave"));
    wait_until("the full sync starts", || is_online(info(&mut client)));
    let command = format!("SET k {}", "x".repeat(64 * 1024));
    for _ in 0..512 {
        run(&mut client, &command);
    }
    wait_until_reaches(&mut client, "mem_clients_slaves", 16.0 * MEGABYTE);
    assert!(number(&mut client, "mem_clients_normal") < 8.0 * MEGABYTE);
}
