//! Measures a local hit of the Rust client, and the server's CPU for clients that only have local hits or are idle.

use std::hint::black_box;
use std::io;
use std::time::Duration;

use harness::launch::Launch;
use harness::process::Process;
use harness::stats::median;
use harness::timer::Timer;
use harness::{cpu, host, print};
use pinion_client::Client;
use tokio::time::sleep;

const KEY_COUNT: usize = 1000;
const HIT_ROUNDS: usize = 2001;
const CLIENT_COUNT: usize = 1000;
const CPU_ROUNDS: usize = 5;
/// A round has this many reads by each client, with a pause after each.
const READS_PER_ROUND: usize = 4;
const READ_EVERY: Duration = Duration::from_millis(500);

pub fn run(launch: &Launch, bound: Duration, timer: &Timer<'_>) -> io::Result<()> {
    let [server_cpu, own_cpu, ..] = host::allowed_cpus()?[..] else { return Err(io::Error::other("it needs 2 CPUs")) };
    host::allow_files(2 * CLIENT_COUNT as u64)?;
    let server = launch.start(&[server_cpu], 256)?;
    host::pin_to(own_cpu)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let lines = runtime.block_on(measure(&server, bound, timer));
    lines.map_err(|error| io::Error::other(error.to_string()))?.into_iter().try_for_each(print::line)
}

async fn measure(
    server: &Process,
    bound: Duration,
    timer: &Timer<'_>,
) -> Result<Vec<String>, Box<dyn std::error::Error>> {
    let progress = timer.begin("measuring");
    let builder = Client::builder(&format!("redis://{}", server.address())).max_staleness(bound);
    let (client, mut hits_ns) = (builder.clone().connect().await?, Vec::new());
    let keys: Vec<String> = (0..KEY_COUNT).map(|number| format!("key:{number}")).collect();
    for key in &keys {
        client.set(key, [b'x'; 100], None).await?;
    }
    for _ in 0..HIT_ROUNDS {
        let began_ns = timer.now();
        for key in &keys {
            black_box(client.get(key).await?);
        }
        hits_ns.push((timer.now() - began_ns) as f64 / KEY_COUNT as f64);
        tokio::task::yield_now().await;
    }
    let mut lines = vec![format!("a local hit: {:.0} ns", median(&hits_ns).unwrap_or_default())];
    let mut clients = Vec::new();
    for _ in 0..CLIENT_COUNT {
        clients.push(builder.clone().max_bytes(1 << 20).connect().await?);
    }
    for (phase, (what, readers)) in [("only local hits", &clients[..]), ("no reads", &[])].into_iter().enumerate() {
        let mut shares = Vec::new();
        for round in 0..CPU_ROUNDS {
            let (began_ns, before_ns) = (timer.now(), cpu::process_ns(server.pid())?);
            for _ in 0..READS_PER_ROUND {
                for reader in readers {
                    reader.get(&keys[0]).await?;
                }
                sleep(READ_EVERY).await;
            }
            shares.push((cpu::process_ns(server.pid())? - before_ns) as f64 * 100.0 / (timer.now() - began_ns) as f64);
            progress.set((phase * CPU_ROUNDS + round + 1) as f64 / (2 * CPU_ROUNDS) as f64);
            timer.check()?;
        }
        let percent = median(&shares).unwrap_or_default();
        lines.push(format!("{CLIENT_COUNT} clients with {what}: {percent:.1} % of a server core"));
    }
    Ok(lines)
}
