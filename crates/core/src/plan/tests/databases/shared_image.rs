//! When a new database takes the image of another.

use super::{Cluster, copy, request};
use crate::apply::apply;
use crate::command::{
    Command, DatabaseChanges, DatabaseRequest, Entry, LOG_FORMAT, NewDatabase, Observation,
};
use crate::model::{Artifact, DAY, DatabaseEngine, NodeId};
use crate::version::FORMAT_0_16;
use crate::{databases, invariants};

fn context(digest: &str) -> Artifact {
    Artifact::bundle(digest.repeat(64), 1)
}

fn postgres() -> NewDatabase {
    NewDatabase { context: context("c"), ..NewDatabase::default() }
}

fn creation(name: &str, new: NewDatabase) -> Command {
    Command::Database { name: name.to_owned(), request: DatabaseRequest::Create(Box::new(new)) }
}

/// Returns a cluster in which the database `db` has built the image `d`.
fn cluster_with_image() -> Cluster {
    let mut cluster = Cluster::with_containers();
    cluster.write(creation("db", postgres()));
    cluster.build_everywhere('d');
    cluster.advance(1_000);
    cluster
}

/// Applies a command, and returns the image that its release reuses, if any. Only the wall clock advances by `delay`.
fn image_after(cluster: &mut Cluster, version: u16, delay: u64, command: Command) -> Option<char> {
    let (clock, index) = (cluster.now, cluster.state.index + 1);
    let entry =
        Entry { version, clock, wall_time: clock + delay, key: None, actor: "bob".to_owned(), command };
    apply(&mut cluster.state, index, &entry).result().unwrap();
    cluster.state.releases.last().unwrap().artifact.as_ref()?.digest.chars().next()
}

fn image_of(cluster: &mut Cluster, command: Command) -> Option<char> {
    image_after(cluster, LOG_FORMAT, 0, command)
}

#[test]
fn second_database_runs_without_a_build_and_outlives_the_first() {
    let mut cluster = cluster_with_image();
    assert_eq!(image_of(&mut cluster, creation("second", postgres())), Some('d'));
    cluster.write(request(DatabaseRequest::Remove));
    assert_eq!(image_of(&mut cluster, creation("third", postgres())), None);
    cluster.advance(60_000);
    assert!(databases::find(&cluster.state, "db").is_none());
    let second = databases::find(&cluster.state, "second").unwrap();
    assert!(second.instance(copy(1)).is_some() && !second.has_old_image());
    assert!(cluster.state.retained_releases_of(second.database.image).contains(&second.image().unwrap().id));
    invariants::check(&cluster.state).unwrap();
}

#[test]
fn other_inputs_need_a_build() {
    let changes = DatabaseChanges { extensions: ["vector".to_owned()].into(), ..DatabaseChanges::default() };
    for new in [
        NewDatabase { context: context("b"), ..postgres() },
        NewDatabase { engine: DatabaseEngine::Valkey, ..postgres() },
        NewDatabase { changes, ..postgres() },
    ] {
        assert_eq!(image_of(&mut cluster_with_image(), creation("second", new)), None);
    }
}

#[test]
fn image_must_be_on_two_nodes() {
    let mut cluster = cluster_with_image();
    for (node, expected) in [(1, Some('d')), (2, None), (3, None)] {
        cluster.observe(NodeId(node), Observation::Artifact { digest: "d".repeat(64), stored: false });
        assert_eq!(image_of(&mut cluster, creation(&format!("new{node}"), postgres())), expected);
    }
}

#[test]
fn image_must_suit_every_node() {
    let mut cluster = cluster_with_image();
    cluster.update_facts(3, |facts| facts.arch = Some("arm64".to_owned()));
    assert_eq!(image_of(&mut cluster, creation("second", postgres())), None);
}

#[test]
fn age_counts_from_the_build() {
    let mut cluster = cluster_with_image();
    cluster.now += DAY / 2;
    assert_eq!(image_of(&mut cluster, creation("second", postgres())), Some('d'));
    let built_at = cluster.state.image_built_at(cluster.state.releases.last().unwrap()).unwrap();
    assert!(cluster.now - built_at >= DAY / 2, "the shared image counts as new");
    cluster.advance(1_000);
    assert_eq!(image_after(&mut cluster, LOG_FORMAT, DAY / 2, creation("third", postgres())), None);
}

#[test]
fn update_builds_for_one_database_and_for_later_ones() {
    let mut cluster = cluster_with_image();
    cluster.write(creation("second", postgres()));
    cluster.advance(1_000);
    let request =
        DatabaseRequest::Update { changes: DatabaseChanges::default(), context: Some(context("c")) };
    assert_eq!(image_of(&mut cluster, Command::Database { name: "second".to_owned(), request }), None);
    cluster.build_everywhere('e');
    cluster.advance(1_000);
    assert_eq!(cluster.database().image().unwrap().artifact.as_ref().unwrap().digest, "d".repeat(64));
    assert_eq!(image_of(&mut cluster, creation("third", postgres())), Some('e'));
}

#[test]
fn entry_of_0_16_builds_each_image() {
    let (mut cluster, command) = (cluster_with_image(), creation("second", postgres()));
    cluster.state.version = FORMAT_0_16;
    assert_eq!(image_after(&mut cluster, FORMAT_0_16, 0, command), None);
}
