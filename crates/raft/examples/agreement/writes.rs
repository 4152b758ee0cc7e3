//! How many writes a store acknowledges, how long each takes, and what it costs.

use std::time::{Duration, Instant};

use tokio::task::JoinSet;

use crate::Result;
use crate::group::{Member, leader};

/// How long clients write before anything is counted.
const WARM_UP: Duration = Duration::from_millis(500);

/// Lets clients write to the leader for some seconds, each one value after another. They share a connection, as the threads of
/// a program do. Tells how many writes were acknowledged in
/// a second, after how many microseconds half of them, 99 of 100 and all were, and how many microseconds of processor time all
/// nodes together took for one.
pub(crate) async fn measure(group: &[Member], clients: usize, seconds: f64) -> Result<String> {
    let leader = leader(group).await?.connect()?;
    let began = Instant::now() + WARM_UP;
    let ends = began + Duration::from_secs_f64(seconds);
    let mut writing = JoinSet::new();
    for client in 0..clients {
        let node = leader.clone();
        writing.spawn(async move {
            let mut times = Vec::new();
            for n in 0.. {
                let asked = Instant::now();
                if asked >= ends {
                    break;
                }
                node.write(client, n).await?;
                if asked >= began {
                    times.push(asked.elapsed());
                }
            }
            Ok::<_, tonic::Status>(times)
        });
    }
    tokio::time::sleep_until(began.into()).await;
    let used = processor_time(group)?;
    tokio::time::sleep_until(ends.into()).await;
    let used = processor_time(group)?.saturating_sub(used);

    let mut times = Vec::new();
    while let Some(written) = writing.join_next().await {
        times.extend(written??);
    }
    times.sort_unstable();
    let at = |percent: usize| times.get(times.len() * percent / 100).map_or(0, Duration::as_micros);
    let writes = times.len() as f64;
    let processor = used.as_secs_f64() * 1e6 / writes;
    let (p50, p99, writes) = (at(50), at(99), writes / seconds);
    let worst = times.last().map_or(0, Duration::as_micros);
    Ok(format!(
        r#"{{"writes":{writes},"p50_us":{p50},"p99_us":{p99},"worst_us":{worst},"processor_us":{processor}}}"#
    ))
}

/// The processor time of all nodes since they were started.
fn processor_time(group: &[Member]) -> Result<Duration> {
    group.iter().map(Member::processor_time).sum()
}
