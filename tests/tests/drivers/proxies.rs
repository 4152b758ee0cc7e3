//! Compares the edge with nginx and Caddy in front of real application servers.

use temps_tests::error::Result;

use crate::driver::run;

#[test]
#[ignore = "timed"]
fn every_difference_from_nginx_is_listed_timed() -> Result {
    run("proxies/run", &[])
}
