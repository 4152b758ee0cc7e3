//! Placement by memory.

use super::prepare::build;
use super::{Cluster, web};
use crate::capacity::warnings;
use crate::command::Command;
use crate::model::{Memory, PreviewRules, Spec};
use crate::previews::reduce;

const GIB: u64 = 1 << 30;

fn with_memory(totals: [u64; 3]) -> Cluster {
    let mut cluster = Cluster::with_containers();
    for (node, total) in (1..).zip(totals) {
        cluster.report(node, |facts| facts.memory = Some(Memory { total: total * GIB, low: false }));
    }
    cluster
}

fn needing(instances: u32, memory: u64) -> Spec {
    let mut spec = web(instances);
    spec.processes.get_mut("web").unwrap().memory = Some(memory * GIB);
    spec
}

fn deploy(project: &str, environment: &str, spec: Spec) -> Command {
    let (project, environment) = (project.to_owned(), environment.to_owned());
    Command::Deploy { project, environment, source: build('c'), spec, supersede: false }
}

#[test]
fn what_fits_nowhere_is_refused_with_the_numbers() {
    let refusal = with_memory([24; 3]).refusal(deploy("shop", "production", needing(3, 500)));
    assert!(
        refusal.contains("not enough memory: 3 of 3 instances of web") && refusal.contains("n3 2"),
        "{refusal}"
    );
}

#[test]
fn instances_go_where_they_fit_and_a_repair_may_overcommit() {
    let mut cluster = with_memory([2, 4, 8]);
    cluster.deploy_runnable('a', needing(3, 4));
    cluster.pass(121_000);
    assert_eq!(cluster.hosts(), [2, 3, 3]);
    assert!(warnings(&cluster.state).join("").starts_with("if n3 fails"));
    assert!(cluster.refusal(deploy("blog", "production", needing(1, 3))).contains("not enough memory"));
    cluster.deploy_runnable('b', needing(3, 4));
    cluster.pass(121_000);
    assert_eq!(cluster.phase().word(), "succeeded", "a full cluster can be deployed to");
    cluster.lose(3);
    cluster.pass(0);
    assert_eq!(cluster.hosts().len(), 3);
    assert!(warnings(&cluster.state).join("").contains("may use"));
}

#[test]
fn a_node_that_is_short_of_memory_gets_nothing_new() {
    let mut cluster = with_memory([8; 3]);
    cluster.report(1, |facts| facts.memory = Some(Memory { total: 8 * GIB, low: true }));
    cluster.deploy_runnable('a', web(3));
    cluster.pass(0);
    assert_eq!(cluster.hosts(), [2, 2, 3]);
}

#[test]
fn a_branch_cannot_block_production_with_its_memory() {
    let mut cluster = with_memory([8, 1, 1]);
    let mut spec = needing(1, 8);
    reduce(&mut spec, PreviewRules { branch: "greedy".to_owned(), limit: 5, ..PreviewRules::default() });
    cluster.write(deploy("blog", "greedy", spec));
    cluster.build_everywhere('c');
    cluster.pass(0);
    assert_eq!(cluster.hosts(), [1]);
    cluster.deploy_runnable('a', needing(1, 4));
    cluster.pass(0);
    assert_eq!(cluster.hosts(), [1, 1]);
}
