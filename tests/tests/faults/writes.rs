//! Write availability after a leader failure.

use std::time::{Duration, Instant};

use temps_tests::app::App;
use temps_tests::check;
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::with_cluster;
use temps_tests::error::Result;

/// Measures the time from a leader's death to the next acknowledged write.
#[test]
#[ignore = "timed"]
fn failover_takes_seconds_timed() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        cluster.deploy_ok(&App::quick("v1")?)?;
        for n in 0..3 {
            let leader = cluster.leader()?;
            let survivors: Vec<usize> = (0..3).filter(|i| *i != leader).collect();
            cluster.nodes[leader].kill()?;
            let start = Instant::now();
            cluster.cli_at(&survivors).text(&["env", "set", "-p", "hello", &format!("AFTER={n}")])?;
            let elapsed = start.elapsed();
            check!(elapsed < Duration::from_secs(5), "the next write took {elapsed:?}");
            cluster.heal()?;
        }
        Ok(())
    })
}
