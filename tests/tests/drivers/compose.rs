//! Runs the cluster of `docker-compose.cluster.yml`.

use temps_tests::error::Result;

use crate::driver::{program_dir, run};

#[test]
#[ignore = "needs Docker"]
fn cluster_survives_the_loss_of_nodes() -> Result {
    run("compose/run", &[&program_dir()?])
}
