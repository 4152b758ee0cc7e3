//! Runs each benchmark at its smallest size, to show that it still works. The figures mean nothing.

use temps_tests::error::Result;

use crate::driver::run;

#[test]
#[ignore = "slow"]
fn judge() -> Result {
    bench("judge --deployments 100")
}

#[test]
#[ignore = "timed"]
fn back_timed() -> Result {
    bench("back --deployments 1")
}

#[test]
#[ignore = "needs Docker"]
fn databases() -> Result {
    bench("databases")
}

#[test]
#[ignore = "slow"]
fn edge() -> Result {
    bench("edge --rounds 1 --seconds 1 --workload small")
}

#[test]
#[ignore = "needs Chromium"]
fn everyday() -> Result {
    bench("everyday 1")
}

#[test]
#[ignore = "needs Docker"]
fn import() -> Result {
    bench("import 20")
}

#[test]
#[ignore = "needs Docker"]
fn live() -> Result {
    bench("live --app go --dockerfile generated --rounds 1")
}

#[test]
#[ignore = "slow"]
fn logs() -> Result {
    bench("logs 100")
}

#[test]
#[ignore = "slow"]
fn nodes() -> Result {
    bench("nodes 3")
}

#[test]
#[ignore = "timed"]
fn overload_timed() -> Result {
    bench("overload")
}

#[test]
#[ignore = "slow"]
fn raft() -> Result {
    bench("raft --rounds 1 --kills 1 --seconds 1")
}

#[test]
#[ignore = "needs Docker"]
fn refresh() -> Result {
    bench("refresh 20")
}

#[test]
#[ignore = "needs Docker"]
fn restore() -> Result {
    bench("restore 10")
}

#[test]
#[ignore = "slow"]
fn rollout() -> Result {
    bench("rollout --rounds 1")
}

#[test]
#[ignore = "slow"]
fn scale() -> Result {
    bench("scale 3 10 30 1")
}

#[test]
#[ignore = "needs Docker"]
fn valkey_timed() -> Result {
    bench("valkey")
}

#[test]
#[ignore = "needs Docker"]
fn volumes() -> Result {
    bench("volumes 10")
}

fn bench(arguments: &str) -> Result {
    run("../scripts/bench", &arguments.split(' ').collect::<Vec<_>>())
}
