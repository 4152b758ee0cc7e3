//! Compares a search of three nodes' archives with `rg -z` on the same files. See `scripts/bench logs`.

use std::error::Error;
use std::io::{self, Write};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeValLike;
use temps_core::model::{DAY, EnvironmentId, HOUR, InstanceId, Millis, ReleaseId};
use temps_core::text::log_stream::LogStream;
use temps_logs::{Archive, Encoder, Limits, NANOS_PER_MS, Origin, Query};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

const ENVIRONMENT: EnvironmentId = EnvironmentId(1);
const NOW: Millis = 20_000 * DAY;
const KEEP: Millis = 7 * DAY;
const BATCH_LINES: u64 = 200;
const LINE_BYTES: u64 = 128;
const TARGET_RATIO: f64 = 2.0;
const TARGET_MEGABYTES: i64 = 100;

fn main() -> Result<()> {
    let megabytes: u64 = std::env::args().nth(1).map_or(Ok(1_000), |text| text.parse())?;
    let (dir, mut out) = (tempfile::tempdir()?, io::stdout());
    let fill =
        |node: u64| fill(&dir.path().join(node.to_string()), node, megabytes * 1_000_000 / 3 / LINE_BYTES);
    let archives = (1..=3).map(fill).collect::<io::Result<Vec<_>>>()?;
    let mut worst_ratio = 0_f64;
    for (text, age) in [
        ("0198c0de-7f3a", KEEP),
        ("Connection refused", KEEP),
        ("status=500", KEEP),
        ("status=200", KEEP),
        ("0198c0de-7f3a", HOUR),
    ] {
        let query = Query {
            text: text.to_owned(),
            period: (NOW - age) * NANOS_PER_MS..u64::MAX,
            ..Query::new(ENVIRONMENT, 100)
        };
        let own = cpu_time(UsageWho::RUSAGE_SELF, || {
            archives
                .iter()
                .try_for_each(|archive| archive.search(&query, &<[u8]>::to_vec, NOW, &|| false).map(drop))
        })?;
        let peer = cpu_time(UsageWho::RUSAGE_CHILDREN, || {
            Command::new("rg").args(["-z", "-i", "-F", "-c", text]).arg(dir.path()).output().map(drop)
        })?;
        let ratio = own.div_duration_f64(peer);
        worst_ratio = worst_ratio.max(ratio);
        writeln!(
            out,
            "{text:?} in {} hours: {own:.2?} of CPU time, rg -z {peer:.2?}, ratio {ratio:.2}",
            age / HOUR
        )?;
    }
    let peak = getrusage(UsageWho::RUSAGE_SELF)?.max_rss() / 1_000;
    writeln!(out, "peak memory: {peak} MB")?;
    (worst_ratio <= TARGET_RATIO && peak < TARGET_MEGABYTES)
        .then_some(())
        .ok_or_else(|| "a target was missed".into())
}

/// Stores a week of an access log, in which one request of 5,000 fails.
fn fill(dir: &Path, node: u64, line_count: u64) -> io::Result<Archive> {
    let archive = Archive::open(dir.to_owned(), Limits { keep: KEEP, max_bytes: u64::MAX });
    let origin =
        Origin { instance: Some(InstanceId(node)), release: Some(ReleaseId(1)), process: "web".to_owned() };
    let (mut encoder, mut random) = (Encoder::default(), node);
    for number in 0..line_count {
        random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        let (path, status) = (
            ["products", "cart", "orders"][(random >> 40) as usize % 3],
            if (random >> 20) % 5_000 == 0 { 500 } else { 200 },
        );
        let (item, user, millis) = (random >> 48, random >> 44, random >> 56);
        let line = format!(
            "level=info method=GET path=/{path}/{item} status={status} duration={millis}ms user={user} request_id={random:016x} agent=\"Firefox/147\""
        );
        encoder.push(NOW - KEEP + KEEP * number / line_count, LogStream::Out, true, line.as_bytes());
        if let Some(lines) = number.is_multiple_of(BATCH_LINES).then(|| encoder.take()).flatten() {
            archive.append_output(ENVIRONMENT, &origin, &lines)?;
        }
    }
    Ok(archive)
}

fn cpu_time(who: UsageWho, work: impl FnOnce() -> io::Result<()>) -> Result<Duration> {
    let micros = || getrusage(who).map(|usage| (usage.user_time() + usage.system_time()).num_microseconds());
    let before = micros()?;
    work()?;
    Ok(Duration::from_micros(micros()?.abs_diff(before)))
}
