//! Bounds what the largest requests cost a server: each step takes under a second, and everything fits in 256 MiB.

#![cfg(test)]
#![expect(clippy::print_stderr, reason = "with --nocapture, the tests print what they measure")]

mod cluster;
mod lists;
mod schema;
mod timed;

use std::collections::BTreeSet;
use std::time::Duration;

use cluster::{Cluster, IS_TIMED, run_alone};
use lists::{LISTS, WRITTEN_BY_NODES, fill, names, processes, request};
use proptest::prelude::{ProptestConfig, any, proptest};
use rand::SeedableRng;
use rand::rngs::StdRng;
use schema::{Schema, Size};
use serde_json::{Value, json};
use temps_core::limits::MAX_NAMES;
use temps_core::model::{NodeId, Phase};
use temps_core::version::DATABASES_FORMAT;

const PROCESSES: &str = "deploy.spec.processes";
const ALLOW: &str = "deploy.spec.routes.options.allow";
const ENOUGH_ROUNDS: usize = 200;

#[test]
fn limits_cover_every_list_of_a_request() {
    let _turn = run_alone();
    let is_from_user = |path: &&str| !WRITTEN_BY_NODES.iter().any(|command| path.starts_with(command));
    let actual: BTreeSet<_> = Schema::load().lists().filter(is_from_user).collect();
    let differences = &actual ^ &LISTS.iter().map(|list| list.0).collect();
    assert!(
        differences.is_empty(),
        "give {differences:?} a limit in limits.rs, LISTS and docs/reference/limits.md"
    );
}

#[test]
fn limits_are_exact_and_costs_grow_linearly_up_to_them() {
    let _turn = run_alone();
    for &(path, limit, _) in LISTS {
        eprintln!("{path}");
        assert!(prepare(path, limit).send(request(path, limit + 1)).is_err(), "{path} has no limit");
        assert_linear(|tenths| {
            let count = (limit * tenths).div_ceil(10);
            let mut cluster = prepare(path, count);
            if path.starts_with("deploy.") {
                run_lifecycle(&mut cluster, request(path, count));
            } else {
                cluster.send(request(path, count)).unwrap();
                cluster.run(5);
            }
            cluster
        });
    }
}

#[test]
fn limits_bound_the_cost_of_the_most_instances() {
    let _turn = run_alone();
    for shape in [|tenths| (2, 100 * tenths), |tenths| (25 * tenths, 8)] {
        assert_linear(|tenths| {
            let (mut cluster, (count, instances)) = (Cluster::new(), shape(tenths));
            run_lifecycle(&mut cluster, with_processes(count, instances));
            cluster
        });
    }
}

#[test]
fn limits_bound_the_cost_of_scaling_down() {
    let _turn = run_alone();
    assert_linear(|tenths| {
        let mut cluster = Cluster::new();
        cluster.send(with_processes(1, 100 * tenths)).unwrap();
        cluster.run(ENOUGH_ROUNDS);
        let scale = json!({ "project": "shop", "environment": "production", "instances": { "p0": 1 } });
        cluster.send(json!({ "scale": scale })).unwrap();
        cluster.run(8);
        assert_eq!(cluster.state.instances.values().filter(|i| i.is_serving()).count(), 1);
        cluster
    });
}

#[test]
fn limits_of_an_environment_hold_across_requests() {
    let _turn = run_alone();
    let mut cluster = Cluster::new();
    assert!(cluster.send(with_processes(3, 667)).unwrap_err().contains("2001 instances in all"));
    cluster.send(with_processes(3, 1)).unwrap();
    cluster.run(ENOUGH_ROUNDS);
    let scale = |instances| json!({ "scale": { "project": "shop", "environment": "production", "instances": instances } });
    cluster.send(scale(json!({ "p0": 1_000, "p1": 999 }))).unwrap();
    let racing_request = serde_json::from_value(scale(json!({ "p2": 2 }))).unwrap();
    assert!(cluster.write(racing_request).unwrap_err().contains("2001 instances in all"));
    assert!(cluster.send(with_processes(4, 1)).unwrap_err().contains("2001 instances in all"));
    cluster.send(request("set_variables.set", MAX_NAMES)).unwrap();
    let restart = json!({ "redeploy": { "deployment": 1 } });
    assert!(cluster.send(restart.clone()).unwrap_err().contains("the limit is 64MB"));
    cluster.send(scale(json!({ "p0": 50, "p1": 50 }))).unwrap();
    cluster.send(restart).unwrap();
    cluster.run(10);
    cluster.send(request("set_variables.remove", MAX_NAMES)).unwrap();
    cluster.send(with_processes(2, 1)).unwrap();
    let refusal = cluster.send(scale(json!({ "p0": 1_000 }))).unwrap_err();
    assert!(refusal.contains("with release r2"), "{refusal}");
}

#[test]
fn limits_of_a_project_hold_across_environments() {
    let _turn = run_alone();
    let mut cluster = Cluster::new();
    for n in 0..6 {
        let mut deploy = with_processes(1, 1);
        deploy["deploy"]["environment"] = json!(format!("e{n}"));
        deploy["deploy"]["spec"]["routes"]["domains"] =
            names(MAX_NAMES, &format!("shop#.e{n}.test")).collect();
        assert_eq!(cluster.send(deploy).is_ok(), n < 5);
    }
}

#[test]
fn limits_do_not_apply_to_older_entries_which_replay_quickly() {
    let _turn = run_alone();
    let mut cluster = Cluster::with_format(DATABASES_FORMAT);
    let redirects = request("deploy.spec.routes.options.redirect_from", 60_000);
    let restart = json!({ "redeploy": { "deployment": 1 } });
    for entry in [redirects, request("set_variables.set", 1), restart, with_processes(1_000, 1_000)] {
        cluster.write(serde_json::from_value(entry).unwrap()).unwrap();
        cluster.run(ENOUGH_ROUNDS);
    }
    eprintln!("{:?}", cluster.costs);
    let deployments: Vec<_> = cluster.state.deployments.values().collect();
    assert_eq!(deployments[1].phase, Phase::Succeeded);
    assert!(deployments[2].phase.is_terminal());
    assert!(deployments[2].cause.as_ref().unwrap().describe().contains("1000 entries, but the limit is 256"));
    assert_eq!(cluster.state.instances.values().filter(|i| i.is_serving()).count(), 1);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 3, max_shrink_iters: 0, failure_persistence: None, ..ProptestConfig::default() })]

    /// Fills many lists at once, because costs that multiply show only then.
    #[test]
    fn limits_bound_the_cost_of_many_full_lists_together(tenths in proptest::collection::vec(5..=20_usize, LISTS.len())) {
        let _turn = run_alone();
        let mut deploy = with_processes(4, 3);
        for (&(path, limit, _), tenths) in LISTS.iter().zip(tenths) {
            if path.starts_with("deploy.") && path != PROCESSES {
                fill(&mut deploy, path, limit.min(limit * tenths / 10));
            }
        }
        let mut cluster = prepare("deploy.spec.placement.require", MAX_NAMES);
        cluster.send(json!({ "create_project": { "name": "shop" } })).unwrap();
        cluster.send(request("set_secrets.set", MAX_NAMES)).unwrap();
        run_lifecycle(&mut cluster, deploy);
        eprintln!("{:?}", cluster.costs);
    }

    /// Fills each command with text up to the size of a whole request, even if the API would refuse it.
    #[test]
    fn limits_bound_the_cost_of_every_command(seed in any::<u64>()) {
        let _turn = run_alone();
        let (schema, mut rng) = (Schema::load(), StdRng::seed_from_u64(seed));
        let running = prepare("scale.instances", 2);
        for name in schema.commands() {
            for text_bytes in [0, 4 << 20] {
                let mut cluster = running.clone();
                let command = schema.generate(name, Size { entries: MAX_NAMES, text_bytes }, &mut rng);
                let message = cluster.write(command).err().unwrap_or_default();
                assert!(message.len() < 5_000, "the reply of {name} has {} bytes", message.len());
                cluster.run(3);
            }
        }
    }
}

fn with_processes(count: usize, instances: usize) -> Value {
    let mut deploy = request(PROCESSES, 1);
    deploy["deploy"]["spec"]["processes"] = processes(count, instances);
    deploy
}

/// Returns a cluster that has the secrets, labels or other records that `count` entries of a list refer to.
fn prepare(path: &str, count: usize) -> Cluster {
    let mut cluster = Cluster::new();
    let mut requests = Vec::new();
    if path.ends_with("/Projects") || path.ends_with(".projects") {
        requests
            .extend(names(count + 1, "project#").map(|name| json!({ "create_project": { "name": name } })));
    }
    if path.contains("secrets") {
        requests.push(json!({ "create_project": { "name": "shop" } }));
        requests.push(request("set_secrets.set", count));
    }
    if path.ends_with(".require") {
        cluster
            .set_labels(NodeId(1), names(count + 1, "label#").map(|name| (name, "yes".to_owned())).collect());
    } else if path.contains("set_person") {
        requests.push(request("access/add_person.grant/Projects", 1));
    } else if path.starts_with("change_channel") {
        requests.push(request("add_channel.projects", 0));
    } else if path.contains("/update") {
        requests.push(request("database.request/create.changes.extensions", 0));
    } else if !path.starts_with("deploy.") {
        requests.push(request(PROCESSES, if path.starts_with("scale.") { count } else { 1 }));
    }
    requests.into_iter().for_each(|request| cluster.send(request).unwrap());
    cluster.run(30);
    cluster.costs.clear();
    cluster
}

/// Deploys a release, begins to replace it by one with other access rules, loses and drains nodes, rolls back and removes it.
fn run_lifecycle(cluster: &mut Cluster, mut deploy: Value) {
    cluster.send(deploy.clone()).unwrap();
    cluster.run(ENOUGH_ROUNDS);
    assert_eq!(cluster.state.deployments.values().next_back().unwrap().phase, Phase::Succeeded);
    let allowed = deploy["deploy"]["spec"]["routes"]["options"]["allow"].as_array().unwrap().len();
    fill(&mut deploy, ALLOW, allowed.abs_diff(1));
    for request in [
        deploy,
        json!({ "liveness": { "lost": [3], "back": [] } }),
        json!({ "liveness": { "lost": [], "back": [3] } }),
        json!({ "drain_node": { "node": 2 } }),
        json!({ "cancel": { "deployment": 2 } }),
        json!({ "lifecycle": { "remove": { "project": "shop" } } }),
    ] {
        // The cancellation may fail, because a small deployment has already ended by then.
        let may_fail = request.get("cancel").is_some();
        cluster.send(request).unwrap_or_else(|error| assert!(may_fail, "{error}"));
        cluster.run(8);
    }
}

/// Asserts that costs grow about linearly, by comparing a run at the limit with one at a tenth of it. Allocations may
/// grow 16-fold, because vectors grow by doubling. CPU time is noisy, so it only has to stay well below quadratic
/// growth.
fn assert_linear(run: impl Fn(usize) -> Cluster) {
    let [small, large] = [1, 10].map(|tenths| run(tenths).costs);
    for (step, large) in large {
        let small = small[step];
        eprintln!("  {step}: {small:?} to {large:?}");
        assert!(
            large.allocated_bytes <= 16 * small.allocated_bytes + (64 << 10),
            "{step} allocates too much"
        );
        let limit = 30 * small.cpu_time.max(Duration::from_millis(10));
        assert!(!IS_TIMED.get() || large.cpu_time <= limit, "{step} takes too long");
    }
}
