//! Helps a user who gives `load` a command line of memtier_benchmark.
//!
//! Flags with the same meaning are accepted; see `options`. This file names the replacement of each other flag.

/// Flags that ask for what a load always does.
#[derive(clap::Args)]
pub struct Implied {
    #[arg(long, hide = true)]
    hide_histogram: bool,
    #[arg(long, hide = true)]
    distinct_client_seed: bool,
    #[arg(long, short = 'R', hide = true)]
    random_data: bool,
}

/// Flags that `load` lacks, and what to do instead.
const REPLACED: [(&str, &str); 15] = [
    ("-x --run-count --print-all-runs", "repeat the command, or use `compare --rounds`"),
    ("-o --out-file", "redirect the output, or use --json FILE"),
    ("--hdr-file-prefix", "use --hdr FILE"),
    ("--print-percentiles", "remove it: p50 to p99.99 are printed, and --hdr FILE has all percentiles"),
    ("--randomize", "use --seed NUMBER"),
    ("--key-zipf-exp", "use --distribution zipf:ALPHA"),
    ("--key-stddev --key-median", "use --distribution gaussian:SHARE, where SHARE is the deviation divided by --keys"),
    ("--command-key-pattern", "use --distribution, which applies to all commands"),
    ("--data-size-pattern", "use --value-bytes MIN-MAX, which draws a size for each write"),
    ("--tls-skip-verify", "use --cacert with the server's own certificate"),
    ("-4 --ipv4 -6 --ipv6", "give --host an address"),
    ("--clients-start --clients-step --step-duration", "use `sweep --staircase 1,10,100`"),
    ("--data-import --monitor-input", "use `replay` to send recorded requests"),
    ("--wait-ratio --num-slaves --wait-timeout", "use --command 'WAIT REPLICAS TIMEOUT' and --command-ratio"),
    (
        "-D --debug --show-config --client-stats --sni --tls-protocols --data-offset --verify-only --generate-keys \
         --no-expiry --reconnect-on-error --max-reconnect-attempts --reconnect-backoff-factor --connection-timeout \
         --thread-conn-start-min-jitter-micros --thread-conn-start-max-jitter-micros --command-stats-breakdown \
         --monitor-pattern --scan-incremental-iteration --scan-incremental-max-iterations --statsd-host --statsd-port \
         --statsd-prefix --statsd-run-label --graphite-port",
        "remove it: there is no equivalent",
    ),
];

/// One line for each flag of memtier_benchmark in `arguments` that `load` does not accept. Values are never repeated,
/// because one may be a password.
pub fn hints(arguments: &[String]) -> Vec<String> {
    let hint = |(at, argument): (usize, &String)| {
        let (flag, attached) = match argument.starts_with("--") {
            true => argument.split_once('=').unwrap_or((argument, "")),
            false => argument.split_at_checked(2)?,
        };
        let next = arguments.get(at + 1).map(String::as_str).filter(|next| !next.starts_with('-'));
        let value = if attached.is_empty() { next.unwrap_or("") } else { attached.trim_start_matches('=') };
        Some(format!("memtier_benchmark's {flag}: {}", replacement(flag, value)?))
    };
    let mut hints: Vec<String> = Vec::new();
    for hint in arguments.iter().enumerate().filter_map(hint) {
        if !hints.contains(&hint) {
            hints.push(hint);
        }
    }
    hints
}

fn replacement(flag: &str, value: &str) -> Option<&'static str> {
    let is_word = !value.is_empty() && value.parse::<f64>().is_err();
    let is_mixed = matches!(value.as_bytes(), [sets, b':', gets] if sets != gets);
    match (flag, value) {
        ("-s", _) if is_word => Some("use --server HOST; here -s is --seconds"),
        ("-h", _) if is_word => Some("use --host HOST; here -h is --help"),
        ("-P" | "--protocol", "memcache_binary") => Some("use --protocol memcache_text or memcache_meta"),
        ("-P", _) if is_word => Some("use --protocol; here -P is --pipeline"),
        ("-n" | "--requests", "allkeys") | ("--key-pattern", "P:P") => Some("use --populate to write every key once"),
        ("--key-pattern", _) if is_mixed => Some("use R:R, G:G, S:S or Z:Z; SET and GET share one --distribution"),
        _ => REPLACED.iter().find(|(flags, _)| flags.split(' ').any(|it| it == flag)).map(|(_, instead)| *instead),
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::super::Options;
    use super::super::drive::{Pacing, Until};
    use super::super::protocol::Protocol;
    use super::super::workload::{Generator, Order};
    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        options: Options,
    }

    fn words(line: &str) -> Vec<String> {
        format!("load {line}").split(' ').map(String::from).collect()
    }

    fn parse(line: &str) -> Option<Options> {
        Some(Line::try_parse_from(words(line)).ok()?.options)
    }

    #[test]
    fn limits_per_client_are_multiplied_by_the_connections() {
        let line = "-S socket --clients 4 --requests 100 --rate-limiting 50 -R --hide-histogram --distinct-client-seed";
        let options = parse(line).unwrap();
        let (target, workload) = (options.target().unwrap(), options.workload().unwrap());
        let load = options.load(&target, &workload).unwrap();
        assert!(matches!((load.until, load.pacing), (Until::Requests(400), Pacing::Open { rate: 200.0, .. })));
        assert_eq!(hints(&words(line)), [""; 0]);
    }

    #[test]
    fn a_key_range_includes_both_ends() {
        let workload = parse("--key-minimum 9 --key-maximum 11").unwrap().workload().unwrap();
        let mut generator = Generator::new(&workload, Protocol::Resp, Order::Sequential, None);
        for expected in ["key:9", "key:10", "key:11", "key:9"] {
            let draft = generator.draw();
            assert_eq!(generator.name_of(&draft), expected.as_bytes());
        }
        assert_eq!(parse("--key-maximum 11").unwrap().workload().unwrap().key_count, 11);
        assert!(parse("--key-minimum 12 --key-maximum 11").unwrap().workload().is_err());
    }

    #[test]
    fn a_refused_flag_gets_its_replacement() {
        for (line, expected) in [
            ("-s localhost", "-s: use --server"),
            ("-s10.0.0.1", "-s: use --server"),
            ("-h localhost", "-h: use --host"),
            ("-P redis", "-P: use --protocol;"),
            ("--protocol=memcache_binary", "memcache_text"),
            ("-n allkeys", "--populate"),
            ("--key-pattern P:P", "--populate"),
            ("--key-pattern=S:R", "one --distribution"),
            ("-s 5 -P 16 -x 3 -x3", "-x: repeat"),
        ] {
            let hints = hints(&words(line));
            assert!(parse(line).is_none() && hints.len() == 1 && hints[0].contains(expected), "{line}: {hints:?}");
        }
        for flag in REPLACED.iter().flat_map(|(flags, _)| flags.split(' ')) {
            assert!(parse(flag).is_none() && parse(&format!("{flag} 1")).is_none(), "{flag} is accepted");
        }
    }
}
