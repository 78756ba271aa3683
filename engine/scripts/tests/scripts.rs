//! Scripts from their text to their reply, against a server that knows a few commands.

use protocol::Version;
use protocol::resp::reply::{Value, parse_reply};
use scripts::{Account, Ending, OUT_OF_MEMORY, Program, Scope, Step, Vm, VmOptions};

const MIB: usize = 1 << 20;

fn vm_with(scope: Scope, limit_bytes: usize, account: &Account) -> Vm {
    Vm::new(VmOptions { scope, seed: 1, version: "7.4.0", limit_bytes, account: account.clone() }).expect("memory")
}

fn vm() -> Vm {
    vm_with(Scope::Eval, 32 * MIB, &Account::default())
}

/// The fake server's reply to a command.
fn answer(words: &[&[u8]]) -> Vec<u8> {
    match words {
        [b"echo", word] => [format!("${}\r\n", word.len()).as_bytes(), word, b"\r\n"].concat(),
        [b"count" | b"write", rest @ ..] => format!(":{}\r\n", rest.len()).into_bytes(),
        [b"raw", reply] => [reply, &b"\r\n"[..]].concat(),
        _ => b"-ERR Unknown command called from script\r\n".to_vec(),
    }
}

/// A reply in short: 'text', :1, +OK, nil, [elements].
fn shown(value: &Value) -> String {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let all = |values: &[Value]| values.iter().map(shown).collect::<Vec<_>>().join(" ");
    match value {
        Value::Bulk(bytes) => format!("'{}'", text(bytes)),
        Value::Integer(number) => format!(":{number}"),
        Value::Simple(bytes) => format!("+{}", text(bytes)),
        Value::Null => "nil".to_owned(),
        Value::Array(values) => format!("[{}]", all(values)),
        Value::Map(pairs) => {
            format!("{{{}}}", all(&pairs.iter().flat_map(|(a, b)| [a.clone(), b.clone()]).collect::<Vec<_>>()))
        }
        other => format!("{other:?}"),
    }
}

/// Runs a script to its end; its reply, or its error and place.
fn run(vm: &mut Vm, source: &str, version: Version) -> String {
    let script = match vm.compile(source.as_bytes()) {
        Ok((script, _)) => script,
        Err(error) => return format!("refused: {error}"),
    };
    run_compiled(vm, script, version)
}

fn run_compiled(vm: &mut Vm, script: u32, version: Version) -> String {
    let words: [&[u8]; 3] = [b"key", b"one", b"\xFF"];
    let mut step = vm.run(Program { script, key_count: 1, version }, words.into_iter());
    loop {
        step = match step {
            Step::Call(_) => {
                if vm.words().iter().next() == Some(b"write") {
                    vm.grant_reserve();
                }
                vm.answer(|words, reply| reply.extend_from_slice(&answer(&words.iter().collect::<Vec<_>>())));
                vm.go_on()
            }
            Step::Done(Ending::Reply) => {
                let reply = vm.take_reply(<[u8]>::to_vec);
                let (value, length) = parse_reply(&reply).expect("a reply").expect("all of it");
                assert_eq!(length, reply.len());
                return shown(&value);
            }
            Step::Done(Ending::Failed(failure)) => {
                return format!("{} at {}", failure.text, failure.place.unwrap_or_default());
            }
            _ => vm.go_on(),
        };
    }
}

fn check_in(version: Version, cases: &[(&str, &str)]) {
    let mut vm = vm();
    for (source, expected) in cases {
        assert_eq!(run(&mut vm, source, version), *expected, "{source}");
    }
}

fn check(cases: &[(&str, &str)]) {
    check_in(Version::Resp2, cases);
}

#[test]
fn values_become_replies() {
    check(&[
        ("return 1", ":1"),
        ("return 3.99", ":3"),
        ("return 'x'", "'x'"),
        ("return true", ":1"),
        ("return false", "nil"),
        ("return nil", "nil"),
        ("return {1, 2, nil, 4}", "[:1 :2]"),
        ("return {ok = 'fine'}", "+fine"),
        ("return {err = 'MY text'}", "MY text at "),
        ("return {double = 0.5}", "'0.5'"),
        ("return {map = {a = 1}}", "['a' :1]"),
        ("return {KEYS[1], #KEYS, ARGV[1], #ARGV[2]}", "['key' :1 'one' :1]"),
        ("return _G", "[]"),
    ]);
    check_in(
        Version::Resp3,
        &[
            ("return {map = {a = 1}}", "{'a' :1}"),
            ("redis.setresp(3) return true", "Boolean(true)"),
            ("return {big_number = '123'}", "BigNumber(b\"123\")"),
            (
                "return {verbatim_string = {format = 'txt', string = 'a'}}",
                "Verbatim { format: [116, 120, 116], text: b\"a\" }",
            ),
        ],
    );
}

#[test]
fn replies_become_values() {
    check(&[
        ("return type(redis.call('raw', ':5'))", "'number'"),
        ("return redis.call('raw', '$-1') == false and 1 or 0", ":1"),
        ("return redis.call('raw', '+OK').ok", "'OK'"),
        ("return #redis.call('raw', '*2\\r\\n:1\\r\\n*0')", ":2"),
        ("return redis.call('raw', '%1\\r\\n+a\\r\\n:1').map ~= nil and 1", ":1"),
        ("return redis.call('raw', ',1.5').double * 2", ":3"),
        ("return redis.call('echo', 2^53)", "'9007199254740992'"),
        ("return redis.call('echo', 0.1)", "'0.1'"),
    ]);
}

#[test]
fn errors_say_where_and_are_caught_as_texts() {
    check(&[
        ("return redis.call('what')", "ERR Unknown command called from script at @user_script:1"),
        ("\n\nerror('mine')", "ERR user_script:3: mine at @user_script:3"),
        ("return redis.pcall('what').err", "'ERR Unknown command called from script'"),
        ("local _, e = pcall(redis.call, 'what') return e", "'ERR Unknown command called from script'"),
        ("return redis.call()", "ERR Please specify at least one argument for this call at @user_script:1"),
        ("return redis.call({})", "ERR Command arguments must be strings or integers at @user_script:1"),
        (
            "return nothing",
            "ERR user_script:1: Script attempted to access nonexistent global variable 'nothing' at @user_script:1",
        ),
        (
            "local _, e = pcall(function() cjson.decode('[') end) return e",
            "'user_script:1: Expected value but found T_END at character 2'",
        ),
        ("refused", "refused: user_script:1: '=' expected near '<eof>'"),
    ]);
}

#[test]
fn a_script_cannot_change_shared_globals() {
    let mut vm = vm();
    for source in [
        "a = 1",
        "_G.a = 1",
        "rawset(_G, 'a', 1)",
        "setmetatable(_G, {})",
        "getmetatable(_G).__index = {}",
        "getmetatable('').__index = {}",
        "redis.call = 1",
        "string.rep = 1",
        "cjson.encode = 1",
        "getfenv(0).a = 1",
        "getfenv(pcall).a = 1",
        "local _, seen = pairs(os) seen.clock = 1",
        "table.insert(_G, 'left')",
        "table.insert(string, 1, 'left')",
        "setmetatable(redis, {})",
        "getmetatable('').__index.rep = 1",
        "KEYS = {}",
    ] {
        let failure = run(&mut vm, source, Version::Resp2);
        assert!(failure.contains("Attempt to modify a readonly table"), "{source}: {failure}");
    }
    for source in ["loadfile('x')", "dofile('x')", "print(1)", "return debug", "return io", "return require"] {
        let failure = run(&mut vm, source, Version::Resp2);
        assert!(failure.contains("nonexistent global variable"), "{source}: {failure}");
    }
    check(&[
        ("local names = '' for name in pairs(os) do names = names .. name end return names", "'clock'"),
        ("return loadstring(string.dump(function() end)) == nil and 1", ":1"),
        ("local text = 'return 5' return load(function() local t = text text = nil return t end)()", ":5"),
    ]);
}

#[test]
fn a_script_that_was_killed_ends_whatever_it_catches() {
    for source in [
        "while true do end",
        "while true do pcall(function() while true do end end) end",
        "while true do xpcall(function() while true do end end, function() end) end",
        "while true do coroutine.resume(coroutine.create(function() while true do end end)) end",
        "while true do redis.pcall('echo', 1) end",
        "while true do pcall(redis.call, 'echo', 1) end",
        "while true do xpcall(error, function() while true do end end) end",
        "local function f(n) for i = 1, 50 do if n > 0 then pcall(coroutine.wrap(f), n - 1) end end end f(20)",
        "return string.rep('a', 100):find(string.rep('a*', 50) .. 'b')",
        "table.insert({}, -2^31, 1)",
    ] {
        let mut vm = vm();
        let (script, _) = vm.compile(source.as_bytes()).expect("a script");
        let program = Program { script, key_count: 0, version: Version::Resp2 };
        let mut step = vm.run(program, std::iter::empty());
        for round in 0..10_000 {
            if round == 5 {
                vm.kill("ERR enough");
            }
            step = match step {
                Step::Call(_) => {
                    vm.answer(|_, reply| reply.extend_from_slice(b":1\r\n"));
                    vm.go_on()
                }
                Step::Done(_) => break,
                _ => vm.go_on(),
            };
        }
        let Step::Done(Ending::Failed(failure)) = step else { panic!("{source} keeps running") };
        assert_eq!(failure.text, "ERR enough", "{source}");
        assert_eq!(run(&mut vm, "return 1", Version::Resp2), ":1", "the next one runs");
    }
}

#[test]
fn libraries_answer_as_in_redis() {
    check(&[
        ("return cjson.encode({1, 'a/b', false, cjson.null, {x = 0.1}})", r#"'[1,"a\/b",false,null,{"x":0.1}]'"#),
        (r#"return cjson.decode('{"a": [1, 2.5, "\\u00e9"]}').a[3]"#, "'\u{e9}'"),
        (r#"return cjson.encode(cjson.decode('[1e3,null,"\\ud83d\\ude00"]'))"#, "'[1000,null,\"\u{1f600}\"]'"),
        ("return cjson.encode({})", "'{}'"),
        ("local t = {} for i = 1, 20000 do t['k' .. i] = 'v' end return #cjson.encode(t)", ":248895"),
        ("return cmsgpack.unpack(cmsgpack.pack({a = {1, 2, 3}})).a[3]", ":3"),
        ("return #cmsgpack.pack(1, -1, 255, 2^40, 0.5, 'abc')", ":22"),
        ("local t = {} for i = 1, 20000 do t['k' .. i] = 'v' end return #cmsgpack.pack(t)", ":168897"),
        ("return {struct.unpack('>I2i4bs', struct.pack('>I2i4bs', 513, -5, -1, 'xy'))}", "[:513 :-5 :-1 'xy' :11]"),
        ("return struct.size('!8bd')", ":16"),
        (
            "return {bit.band(0xFF, 0x0F), bit.tohex(-1), bit.lshift(1, 31), bit.bnot(0)}",
            "[:15 'ffffffff' :-2147483648 :-1]",
        ),
        ("return bit.tohex(65535, -2147483648)", "'0000FFFF'"),
        ("return redis.sha1hex('')", "'da39a3ee5e6b4b0d3255bfef95601890afd80709'"),
    ]);
}

#[test]
fn libraries_handle_their_edge_cases() {
    check(&[
        (r#"return cjson.encode({['a\n'] = {[1] = -0.5, [3] = '\1'}})"#, r#"'{"a\n":[-0.5,null,"\u0001"]}'"#),
        (r#"return cjson.decode('{"a\\n": ["x\\ty", -12, 0]}')['a\n']"#, "['x\ty' :-12 :0]"),
        (
            "local own = cjson.new() own.encode_number_precision(2) return own.encode(1.25) .. cjson.encode(1.25)",
            "'1.21.25'",
        ),
        ("return {cjson.encode_sparse_array(true, 3)}", "[:1 :3 :10]"),
        ("cjson.encode_invalid_numbers('null') return cjson.encode(1/0)", "'null'"),
        ("return {cmsgpack.unpack_limit(cmsgpack.pack(7, 8, 9), 2)}", "[:2 :7 :8]"),
        ("return {cmsgpack.unpack_one(cmsgpack.pack(7, 8), 1)}", "[:-1 :8]"),
        ("return {struct.unpack('<Bc0d', struct.pack('<Bc0d', 2, 12, 3))}", "['12' :3 :12]"),
        ("return {bit.tobit(2^32 + 5), bit.tobit(-1.5), bit.rshift(-1, 28), bit.bxor('3', 5, 1)}", "[:5 :-2 :15 :7]"),
    ]);
}

/// Checks that each script fails with an error that contains the text.
fn check_errors(vm: &mut Vm, cases: &[(&str, &str)]) {
    for (source, expected) in cases {
        let failure = run(vm, source, Version::Resp2);
        assert!(failure.contains(expected), "{source}: {}", &failure[..failure.len().min(200)]);
        assert_eq!(run(vm, "return 1", Version::Resp2), ":1", "after {source}");
    }
}

#[test]
fn oversized_input_is_an_error() {
    check_errors(
        &mut vm(),
        &[
            ("return unpack({}, -2^31, 2^31 - 1)", "too many results to unpack"),
            ("return unpack({}, 0, 2^31 - 1)", "too many results to unpack"),
            ("return string.find('', string.rep('a*', 3e6))", "pattern too complex"),
            ("return string.gsub(string.rep('a', 5000), string.rep('a?', 5000), '')", "pattern too complex"),
            ("return string.gmatch('', string.rep('a-', 5000))()", "pattern too complex"),
            ("assert(loadstring('return [' .. string.rep('=', 2^20 + 1) .. '['))", "delimiter too long"),
            ("cjson.decode_max_depth(1e9) return cjson.decode(string.rep('[', 1e6))", "too many nested"),
            ("cjson.encode_max_depth(1e9) local t = {} t[1] = t return cjson.encode(t)", "excessive nesting"),
            ("return cmsgpack.unpack(string.rep('\\145', 1e5))", "Bad data format"),
            ("return cmsgpack.unpack(string.rep('\\1', 1e5))", "stack overflow"),
            ("return cmsgpack.unpack('\\221\\255\\255\\255\\255')", "Missing bytes"),
            ("return cmsgpack.unpack('\\129\\192\\1')", "table index is nil"),
            ("return struct.unpack('!8d', '', 2^64)", "data string too short"),
            ("return struct.unpack(string.rep('B', 1e4), string.rep('a', 1e4))", "stack overflow"),
            ("local function f() return (string.gsub('a', 'a', f)) end f()", "C stack overflow"),
        ],
    );
    check(&[
        ("return {unpack({[-2^31] = 5}, -2^31, -2^31)}", "[:5]"),
        ("return string.find(string.rep('a', 1000), string.rep('a?', 1000))", ":1"),
        ("return [==[a]=]b]==]", "'a]=]b'"),
    ]);
}

#[test]
fn a_chunk_keeps_its_name_through_a_collection() {
    // The default name has no other reference. Strings of its size would take its place if it were freed.
    let source = "local texts = {}
        local chunk = load(function()
            if #texts > 0 then return nil end
            collectgarbage() collectgarbage()
            for i = 1, 200 do texts[i] = '=' .. (100000 + i) end
            return 'error(\"here\")'
        end)
        return select(2, pcall(chunk))";
    check(&[(source, "'(load):1: here'")]);
}

#[test]
fn line_breaks_in_a_reply_do_not_start_another() {
    check(&[
        ("return {{err = 'A b\\r\\n+c'}, 1}", "[Error(b\"A b  +c\") :1]"),
        ("return redis.status_reply('a\\r\\n:1')", "+a  :1"),
        ("return {big_number = '1\\r\\n2'}", "'1  2'"),
    ]);
}

#[test]
fn a_script_leaves_nothing_for_the_next() {
    let finalizer = "getmetatable(newproxy(true)).__gc = function() redis.call('what') end";
    for (first, second, expected) in [
        ("setfenv(0, {x = 'left'})", "return pcall(loadstring('return x')) or 0", ":0"),
        ("pcall(setfenv, pcall, {x = 1})", "return rawget(getfenv(pcall), 'x')", "nil"),
        ("KEYS[2] = 'left'", "return #KEYS", ":1"),
        ("cjson.encode_number_precision(1)", "return cjson.encode(1.25)", "'1.25'"),
        ("collectgarbage('setpause', 900)", "return collectgarbage('setpause', 200)", ":200"),
        ("collectgarbage('stop')", "for i = 1, 1e5 do local t = {} end return gcinfo() < 1000", ":1"),
        ("redis.setresp(3)", "return true", ":1"),
        ("math.randomseed(1)", "local a = math.random() math.randomseed(1) return a ~= math.random()", ":1"),
        (finalizer, "collectgarbage() return 1", ":1"),
    ] {
        check(&[(first, "nil"), (second, expected)]);
    }
    let mut vm = vm();
    let (script, _) =
        vm.compile(b"local seen = rawget(getfenv(1), 'x') setfenv(1, {x = 1}) return seen").expect("a script");
    for _ in 0..2 {
        assert_eq!(run_compiled(&mut vm, script, Version::Resp2), "nil");
    }
}

#[test]
fn every_table_that_a_script_can_reach_is_read_only() {
    let walk = "local seen, writable = {[KEYS or 1] = true, [ARGV or 1] = true}, 0
        local function visit(value)
            if type(value) == 'function' then value = getfenv(value) end
            if type(value) ~= 'table' or seen[value] then return end
            seen[value] = true
            if pcall(rawset, value, 'probe', nil) then writable = writable + 1 end
            visit(getmetatable(value))
            for key, inner in next, value do visit(key) visit(inner) end
        end
        visit(_G) visit(getmetatable('')) visit(at_load)
        return {writable, seen[cjson]}";
    check(&[(&format!("local at_load {walk}"), "[:0 :1]")]);
    let library = format!("local at_load, KEYS, ARGV = redis redis.register_function('f', function() {walk} end)");
    let mut vm = vm_with(Scope::Functions, MIB, &Account::default());
    let Step::Loaded(Ok(functions)) = vm.load(library.as_bytes()) else { panic!("the library is valid") };
    assert_eq!(run_compiled(&mut vm, functions[0].script, Version::Resp2), "[:0 :1]");
}

#[test]
fn similar_long_strings_do_not_collide() {
    // Keys that collide are placed from the end of a table backwards, so `pairs` would visit them in sequence.
    let source = "local t, previous, in_sequence = {}, 0, 0
        for i = 1, 200 do t[string.rep('a', 5000) .. string.char(i) .. string.rep('a', 5)] = i end
        for _, i in pairs(t) do
            if math.abs(i - previous) == 1 then in_sequence = in_sequence + 1 end
            previous = i
        end
        return in_sequence < 50";
    check(&[(source, ":1")]);
}

#[test]
fn compiled_scripts_take_nothing_from_a_running_one() {
    let mut vm = vm_with(Scope::Eval, 8 * MIB, &Account::default());
    for number in 0..10_000 {
        vm.compile(format!("return {number}").as_bytes()).expect("a script");
    }
    let source = "local t = {} for i = 1, 7900 do t[i] = 'm' .. i end return redis.call('count', unpack(t))";
    assert_eq!(run(&mut vm, source, Version::Resp2), ":7900");
    assert_eq!(run(&mut vm, &allocating(6), Version::Resp2), ":6");
}

/// A script that keeps `mib` MiB of strings alive.
fn allocating(mib: usize) -> String {
    format!("local s, t = string.rep('x', 2^16), {{}} for i = 1, {mib} * 16 do t[i] = s .. i end return {mib}")
}

#[test]
fn memory_is_bounded_and_released() {
    let account = Account::default();
    let mut vm = vm_with(Scope::Eval, 4 * MIB, &account);
    let wide = "local t = {string.rep('x', 1e5)} for i = 1, 15 do t = {t, t, t, t} end";
    let many = "local s, t = string.rep('x', 1e5), {} for i = 1, 5000 do t[i] = s end";
    for source in [
        &allocating(5),
        "return string.rep('x', 2^30)",
        "local t = {} for i = 1, 1e9 do t[i] = {} end",
        "collectgarbage('stop') local t = {} for i = 1, 1e9 do t[i + 0.5] = i end",
        "local t = {} for i = 1, 1e9 do t[i] = coroutine.create(function() end) end",
        "return cjson.decode('[' .. string.rep('{},', 2e5) .. '{}]')",
        "cjson.encode_sparse_array(false, 0) return cjson.encode({[2^40] = 1})",
        &format!("{wide} return t"),
        &format!("{wide} return cjson.encode(t)"),
        &format!("{wide} return cmsgpack.pack(t)"),
        &format!("{many} return struct.pack(string.rep('s', 5000), unpack(t))"),
        &format!("{many} return redis.call('count', unpack(t))"),
        &format!("{many} return table.concat(t)"),
    ] {
        check_errors(&mut vm, &[(source, OUT_OF_MEMORY)]);
        assert!(account.bytes() < MIB, "{source}: {} bytes stay", account.bytes());
    }
    drop(vm);
    assert!((MIB / 16..MIB / 4).contains(&account.bytes()), "the allocator keeps its metadata: {}", account.bytes());
}

#[test]
fn garbage_does_not_count_towards_the_limit() {
    let mut vm = vm_with(Scope::Eval, 4 * MIB, &Account::default());
    let churn = "for i = 1, 1000 do local garbage = s .. -i end return";
    assert_eq!(run(&mut vm, &allocating(3).replace("return", churn), Version::Resp2), ":3");
    let recovers = format!("pcall(function() {} end) local t = {{}} {}", allocating(5), allocating(3));
    assert_eq!(run(&mut vm, &recovers, Version::Resp2), ":3");
}

#[test]
fn a_script_that_has_written_gets_twice_the_limit() {
    let mut vm = vm_with(Scope::Eval, 4 * MIB, &Account::default());
    assert_eq!(run(&mut vm, &format!("redis.call('write') {}", allocating(7)), Version::Resp2), ":7");
    let beyond = format!("redis.call('write') redis.call('write') {}", allocating(9));
    let reading = format!("redis.call('count') {}", allocating(7));
    check_errors(&mut vm, &[(&beyond, OUT_OF_MEMORY), (&reading, OUT_OF_MEMORY)]);
}

#[test]
fn a_library_cannot_grow_without_bound() {
    let account = Account::default();
    let mut vm = vm_with(Scope::Functions, MIB, &account);
    let library = "local t = {} redis.register_function('f', function() t[#t + 1] = string.rep('x', 1e5) .. #t end)";
    let Step::Loaded(Ok(functions)) = vm.load(library.as_bytes()) else { panic!("the library is valid") };
    let failed = (0..100).filter(|_| run_compiled(&mut vm, functions[0].script, Version::Resp2) != "nil").count();
    assert!(failed > 70 && account.bytes() < 3 * MIB, "{failed} calls failed, {} bytes", account.bytes());
}

/// Wherever an allocation fails, the script gets an error and the interpreter stays usable.
#[test]
fn any_allocation_may_fail() {
    let source = b"local t = {}
        for i = 1, 12 do
            t[i], t['k' .. i] = cjson.decode(cjson.encode({i, {a = 'x' .. i}})), loadstring('return ' .. i)
            t[-i] = coroutine.wrap(function(...) return pcall(string.gsub, 'abc' .. i, '%w', '%0%0') end)
            t[i + 0.5] = {t[-i](1), cmsgpack.unpack(cmsgpack.pack(t[i])), redis.pcall('what'), xpcall(error, tostring)}
        end
        return #t";
    let mut vm = vm();
    let (script, _) = vm.compile(source).expect("a script");
    let mut outcomes = [0, 0];
    // Below its own size, the interpreter has twice the limit in all.
    for limit_bytes in (vm.used_bytes() / 3..2 * vm.used_bytes()).step_by(29) {
        vm.set_memory_limit(limit_bytes);
        let result = run_compiled(&mut vm, script, Version::Resp2);
        assert!(result == ":12" || result.contains("not enough memory"), "{limit_bytes}: {result}");
        outcomes[usize::from(result == ":12")] += 1;
    }
    assert!(outcomes.iter().all(|count| *count > 50), "{outcomes:?}");
}

/// The collector frees the keys of such entries. Only AddressSanitizer shows a read of them.
#[test]
fn a_returned_weak_table_may_have_entries_that_were_removed() {
    let script = "local t = setmetatable({}, {__mode = 'kv'}) \
                  for i = 1, 256 do t['k' .. i] = true end \
                  for i = 1, 256 do t['k' .. i] = nil end \
                  collectgarbage() return t";
    check(&[(script, "[]")]);
}
