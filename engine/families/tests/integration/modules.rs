//! What holds for every command and value type of every module. The requests come from the syntax and the `Sample`.

use std::collections::BTreeSet;

use interface::Module;
use interface::spec::{Command, Spec, flag, syntax};
use protocol::resp::reply::parse_reply;
use rig::Rig;

/// The sizes of the samples, as elements and bytes: inside a record, in an allocation, and propagated in parts.
const SIZES: [(usize, usize); 3] = [(3, 100), (300, 40_000), (300, 1_200_000)];

pub fn run(rig: &mut Rig, words: &[impl AsRef<[u8]>]) -> String {
    rig.run_args(&Vec::from_iter(words.iter().map(AsRef::as_ref)))
}

/// Creates the sample under the keys `a` and `b`, with a TTL.
fn create(rig: &mut Rig, module: &Module, (elements, bytes): (usize, usize)) {
    for key in ["a", "b"] {
        rig.run(&format!("DEL {key}"));
        for request in (module.sample.create)(key, elements, bytes) {
            assert!(!run(rig, &request).starts_with('-'), "{}", request[0]);
        }
        rig.check(&[(&format!("PEXPIREAT {key} 4000000000000"), ":1")]);
    }
}

/// The module's commands with keys, each with all combinations of the values of its first two named arguments.
fn requests(module: &Module) -> Vec<(&'static Spec, Vec<&'static str>)> {
    let specs = Command::all().iter().map(|command| command.spec());
    let specs = specs.filter(|spec| Module::of(spec).is_some_and(|it| it.name == module.name) && !spec.keys.is_empty());
    let most = module.sample.arguments.iter().map(|(_, values)| values.len()).max().unwrap_or(1);
    let with_choice = |spec: &'static Spec, choice: usize| {
        let (mut keys, mut first_name) = (["a", "b"].into_iter().cycle(), None);
        syntax::example(spec, &mut |argument| match module.sample.values(argument.name) {
            [] => (argument.kind == syntax::Kind::Key).then(|| keys.next())?,
            values => {
                let is_first = *first_name.get_or_insert(argument.name) == argument.name;
                Some(values[if is_first { choice % most } else { choice / most } % values.len()])
            }
        })
    };
    let all = |spec| BTreeSet::from_iter((0..most * most).map(|choice| with_choice(spec, choice)));
    specs.flat_map(|spec| all(spec).into_iter().map(move |words| (spec, words))).collect()
}

fn state(rig: &mut Rig) -> [String; 2] {
    ["DEBUG DIGEST-VALUE a b copy", "PEXPIRETIME a"].map(|command| rig.run(command))
}

fn modules_with_types() -> impl Iterator<Item = &'static Module> {
    interface::modules().iter().copied().filter(|module| !module.types.is_empty())
}

fn debugging() -> Rig {
    Rig::with(&[("enable-debug-command", "yes")])
}

/// Runs what the primary has propagated on the replica.
fn replicate(primary: &mut Rig, replica: &mut Rig) {
    let stream = primary.cache().shards.take_journal(Vec::new).unwrap_or_default().bytes;
    let mut rest = &stream[..];
    while let Some((command, length)) = parse_reply(rest).expect("valid RESP") {
        let reply = run(replica, &Vec::from_iter(command.items().iter().map(|arg| arg.as_bytes().expect("a string"))));
        assert!(!reply.starts_with('-'), "{reply}");
        rest = &rest[length..];
    }
}

#[test]
fn a_replica_follows_every_command_and_only_writes_change_anything() {
    for (module, size) in interface::modules().iter().flat_map(|it| [(it, SIZES[0]), (it, SIZES[1])]) {
        let [mut primary, mut replica] = [(); 2].map(|()| debugging().alone());
        primary.cache().shards.begin_journal();
        let mut has_changed = BTreeSet::new();
        for (spec, words) in requests(module) {
            create(&mut primary, module, size);
            replicate(&mut primary, &mut replica);
            let (before, reply) = (state(&mut primary), run(&mut primary, &words));
            replicate(&mut primary, &mut replica);
            let after = state(&mut primary);
            assert_eq!(after, state(&mut replica), "{words:?}");
            assert!(after == before || spec.flags & flag::WRITE != 0 && !reply.starts_with('-'), "{words:?}");
            assert!(after[1] == before[1] || primary.run("EXISTS a") == ":0", "{words:?} has changed the TTL");
            has_changed.extend((after != before || reply.contains("exists")).then_some(spec.name));
        }
        let idle = requests(module).into_iter().filter(|(it, _)| it.flags & flag::WRITE != 0);
        let idle = BTreeSet::from_iter(idle.map(|(it, _)| it.name).filter(|name| !has_changed.contains(name)));
        assert!(idle.is_empty(), "the sample needs arguments with which these write: {idle:?}");
    }
}

/// The rig compares the replies of a single core, of several cores, and of a node whose keys are on the SSD.
#[test]
fn every_command_acts_alike_on_other_cores_on_the_ssd_and_in_transactions() {
    for module in interface::modules() {
        let mut rig = Rig::new();
        for (_, words) in requests(module) {
            create(&mut rig, module, SIZES[0]);
            let (reply, result) = (run(&mut rig, &words), rig.run("DUMP a"));
            create(&mut rig, module, SIZES[0]);
            rig.run("MULTI");
            run(&mut rig, &words);
            assert_eq!(rig.run("EXEC"), format!("[{reply}]"), "{words:?}");
            assert_eq!(rig.run("DUMP a"), result, "{words:?}");
        }
    }
}

#[test]
fn a_value_of_any_size_is_copied_restored_and_propagated_whole() {
    for (module, size) in modules_with_types().flat_map(|module| SIZES.map(|size| (module, size))) {
        let [mut primary, mut replica] = [(); 2].map(|()| debugging().alone());
        primary.cache().shards.begin_journal();
        create(&mut primary, module, size);
        let (payload, digest) = (primary.bulk("DUMP a"), primary.run("DEBUG DIGEST-VALUE a"));
        assert_eq!(run(&mut primary, &[b"RESTORE", &b"b"[..], b"9000", &payload, b"REPLACE"]), "+OK");
        let name = module.types.iter().map(|it| it.identity().name).find(|it| primary.run("TYPE b")[1..] == **it);
        primary.check(&[
            ("COPY a moved", ":1"),
            ("RENAME moved copy", "+OK"),
            ("DEBUG DIGEST-VALUE b", &digest),
            ("DEBUG DIGEST-VALUE copy", &digest),
            ("OBJECT ENCODING a", "'raw'"),
        ]);
        assert_eq!(primary.scan(&format!("TYPE {}", name.unwrap())).len(), 3);
        replicate(&mut primary, &mut replica);
        assert_eq!(state(&mut primary), state(&mut replica));
    }
}

#[test]
fn an_unknown_encoding_is_refused_by_name() {
    for module in modules_with_types() {
        let mut rig = Rig::new().alone();
        create(&mut rig, module, SIZES[0]);
        let mut payload = cache::rdb::strip_footer(&rig.bulk("DUMP a")).unwrap().to_vec();
        // The last byte of the type's ID.
        payload[9] = 200;
        cache::rdb::append_footer(&mut payload, 9);
        let name = format!("{} in encoding version 200", &rig.run("TYPE a")[1..]);
        assert!(run(&mut rig, &[b"RESTORE", &b"new"[..], b"0", &payload]).ends_with(&name));
    }
}

#[test]
fn no_command_changes_a_value_of_another_type() {
    for module in modules_with_types() {
        let mut rig = debugging().alone();
        rig.check(&[("SET a text", "+OK"), ("HSET b field value", ":1")]);
        let before = state(&mut rig);
        requests(module).iter().for_each(|(_, words)| _ = run(&mut rig, words));
        assert_eq!(state(&mut rig), before);
        create(&mut rig, module, SIZES[0]);
        for command in ["GET a", "APPEND a 1", "HSET a 1 1", "LLEN a", "SADD a 1", "ZCARD a", "XLEN a"] {
            assert!(rig.run(command).starts_with("-WRONGTYPE"), "{command}");
        }
    }
}

#[test]
fn acl_categories_and_key_patterns_cover_every_command() {
    for module in interface::modules() {
        let (mut rig, category) = (Rig::new().in_memory(), module.category);
        // For each user, whether it may read and write the key `a`.
        for (rules, may_read, may_write) in [
            (format!("~* +{category}"), true, true),
            (format!("~* +@all -{category}"), false, false),
            ("~* +@read".to_owned(), true, false),
            ("%R~* +@all".to_owned(), true, false),
            ("~b +@all".to_owned(), false, false),
        ] {
            rig.check(&[(&format!("ACL SETUSER user reset on nopass {rules}"), "+OK")]);
            for (spec, words) in requests(module) {
                let is_allowed = run(&mut rig, &[&["ACL", "DRYRUN", "user"], &words[..]].concat()) == "+OK";
                assert_eq!(is_allowed, if spec.flags & flag::WRITE == 0 { may_read } else { may_write }, "{words:?}");
            }
        }
        assert_eq!(
            rig.run(&format!("COMMAND LIST FILTERBY MODULE {}", module.name)),
            rig.run(&format!("ACL CAT {}", &category[1..]))
        );
    }
}
