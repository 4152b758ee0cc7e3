//! Compares the edge with nginx and Caddy in front of real application servers.

use temps_tests::error::Result;

use crate::driver::run;

#[test]
#[ignore = "slow"]
fn every_difference_from_nginx_is_listed() -> Result {
    run("proxies/run", &[])
}
