//! Runs the cluster of `docker-compose.cluster.yml`.

use temps_tests::error::Result;

use crate::driver::{program_dir, run};

#[test]
#[ignore = "timed"]
fn cluster_survives_the_loss_of_nodes_timed() -> Result {
    run("compose/run", &[&program_dir()?])
}
