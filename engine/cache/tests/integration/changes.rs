//! A recorder callback receives every change of a key, with the client and the group (command or transaction) that made
//! it.

use std::sync::{Arc, Mutex};

use cache::{Change, Event};
use rig::Rig;

/// The events since the last `take`: client, group, and name with key.
#[derive(Clone, Default)]
struct Recorded(Arc<Mutex<Vec<(u64, u64, String)>>>);

impl Recorded {
    fn of(rig: &mut Rig) -> Recorded {
        let recorded = Recorded::default();
        let list = Arc::clone(&recorded.0);
        rig.cache().shards.observers.set_recorder(Box::new(move |event, origin| {
            let what = match event {
                Event::Changed(change) => Some(change.key()),
                Event::Expired(key) | Event::Evicted(key, _) | Event::Lost(key) => Some(key),
                Event::Flushed(_) | Event::Swapped(_) => None,
            };
            let key = what.map_or("", |key| std::str::from_utf8(key.bytes).expect("keys here are text"));
            let name = match event {
                Event::Flushed(keyspace) => format!("flushed {}", keyspace.0),
                Event::Swapped(keyspaces) => format!("swapped {} {}", keyspaces[0].0, keyspaces[1].0),
                Event::Changed(Change::MarkEdited { .. }) => return,
                event => format!("{} {key}", event.name(origin).expect("the event has a name")),
            };
            list.lock().expect("the lock is not poisoned").push((origin.client, origin.group.number, name));
        }));
        recorded
    }

    fn take(&self) -> Vec<(u64, u64, String)> {
        std::mem::take(&mut *self.0.lock().expect("the lock is not poisoned"))
    }
}

#[test]
fn each_change_has_its_name() {
    let mut rig = Rig::new().alone();
    let recorded = Recorded::of(&mut rig);
    for (command, expected) in [
        ("GET k", ""),
        ("SET k 1", "set k"),
        ("SET k 1 NX", ""),
        ("INCR k", "incrby k"),
        ("INCRBYFLOAT k 0.5", "incrbyfloat k"),
        ("APPEND k 1", "append k"),
        ("SETRANGE k 0 2", "setrange k"),
        ("SETRANGE k 0 ''", ""),
        ("SETBIT k 0 1", "setbit k"),
        ("SETBIT k 0 1", ""),
        ("SETBIT k 200000 1", "setbit k"),
        ("BITFIELD k GET u8 0", ""),
        ("BITFIELD k SET u8 0 1", "setbit k"),
        ("EXPIRE k 10 LT", "expire k"),
        ("EXPIRE k 20 LT", ""),
        ("PERSIST k", "persist k"),
        ("PERSIST k", ""),
        ("MSET a 1 b 2", "set a, set b"),
        ("RENAME a c", "rename_to c, rename_from a"),
        ("COPY c d", "copy_to d"),
        ("MOVE d 1", "move_to d, move_from d"),
        ("GETDEL c", "del c"),
        ("DEL k b c", "del k, del b"),
        ("DEL k", ""),
        ("SET k 1 PX 10", "set k"),
        ("FLUSHDB", "flushed 0"),
        ("SWAPDB 0 1", "swapped 1 0"),
        ("EXISTS d", ""),
    ] {
        rig.run(command);
        let names: Vec<String> = recorded.take().into_iter().map(|(.., name)| name).collect();
        assert_eq!(names.join(", "), expected, "{command}");
    }
}

#[test]
fn expiry_is_recorded_exactly_once() {
    for (command, expected) in
        [("DEL k", "expired k"), ("SET k 2", "expired k, set k"), ("PERSIST k", ""), ("PING", "")]
    {
        let mut rig = Rig::new().alone();
        let recorded = Recorded::of(&mut rig);
        rig.run("SET k 1 PX 10");
        recorded.take();
        rig.advance_ms(10);
        rig.run(command);
        let names: Vec<String> = recorded.take().into_iter().map(|(.., name)| name).collect();
        assert_eq!(names.join(", "), expected, "{command}");
        rig.advance_ms(1000);
        rig.maintain();
        assert_eq!(recorded.take().len(), usize::from(expected.is_empty()), "{command}");
    }
}

#[test]
fn a_command_is_a_group_and_so_is_a_transaction() {
    let mut rig = Rig::new().alone();
    let recorded = Recorded::of(&mut rig);
    rig.check(&[("MSET a 1 b 2", "+OK"), ("SET c 3", "+OK"), ("MULTI", "+OK"), ("SET a 2", "+QUEUED")]);
    rig.check(&[("RENAME b c", "+QUEUED"), ("EXEC", "[+OK +OK]"), ("DEL a", ":1")]);
    let recorded = recorded.take();
    assert!(recorded.iter().all(|(client, ..)| *client == 1));
    let groups: Vec<u64> = recorded.iter().map(|(_, group, _)| *group).collect();
    let sizes: Vec<usize> = groups.chunk_by(|a, b| a == b).map(<[u64]>::len).collect();
    assert_eq!(sizes, [2, 1, 3, 1], "{recorded:?}");
    assert!(groups.is_sorted() && groups[0] > 0);
}

#[test]
fn evictions_are_recorded() {
    let mut rig = Rig::with(&[("maxmemory", "8388608"), ("maxmemory-policy", "allkeys-s3fifo")]).alone();
    let recorded = Recorded::of(&mut rig);
    let value = "v".repeat(10_000);
    (0..2000).for_each(|i| drop(rig.run(&format!("SET key:{i} {value}"))));
    let evicted =
        recorded.take().iter().filter(|(client, _, name)| *client == 0 && name.starts_with("evicted ")).count();
    assert_eq!(rig.run("DBSIZE"), format!(":{}", 2000 - evicted));
    assert!(evicted > 1000, "{evicted}");
}
