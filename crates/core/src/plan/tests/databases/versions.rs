//! A database keeps its major version and base image, and an old program is reported.

use super::{Cluster, copy, request};
use crate::command::{Command, DatabaseChanges, DatabaseRequest, NewDatabase, StoreWrite};
use crate::model::{Artifact, DatabaseEngine, DatabasePart, PartReport, RepositoryStatus, Source};

/// Returns the build arguments that select the platform. Panics if the command reuses an image.
fn build_arguments(cluster: &mut Cluster, command: Command) -> [String; 3] {
    cluster.write(command);
    let release = cluster.state.releases.last().unwrap();
    assert_eq!(release.artifact, None);
    let Source::Build { options, .. } = &release.source else { unreachable!() };
    ["BASE", "MAJOR", "PACKAGES"].map(|name| options.args[name].clone())
}

#[test]
fn updates_and_restores_keep_the_platform_and_share_no_image_with_another() {
    let mut cluster = Cluster::with_database();
    let id = cluster.database().database.id;
    let platform = cluster.state.databases.get_mut(&id).unwrap().settings.recorded_platform.as_mut().unwrap();
    (platform.major, platform.debian) = (15, 12);
    let context = Artifact::bundle("c".repeat(64), 1);
    let create = |name: &str, new: NewDatabase| Command::Database {
        name: name.to_owned(),
        request: DatabaseRequest::Create(Box::new(NewDatabase { context: context.clone(), ..new })),
    };

    let backups = RepositoryStatus { oldest: Some(1), ..RepositoryStatus::default() };
    assert!(cluster.store(DatabasePart::Backups, StoreWrite::Backups(backups)));
    let changes = DatabaseChanges { extensions: ["rum".to_owned()].into(), ..DatabaseChanges::default() };
    let new = NewDatabase { changes: changes.clone(), ..NewDatabase::default() };
    let kept = ["debian:12-slim", "15", "postgresql-15-rum"];
    let restore = create("fork", NewDatabase { origin: Some(("db".to_owned(), None)), ..new.clone() });
    assert_eq!(build_arguments(&mut cluster, restore), kept);
    cluster.build_everywhere('e');
    cluster.advance(1_000);

    let update = request(DatabaseRequest::Update { changes, context: Some(context.clone()) });
    assert_eq!(build_arguments(&mut cluster, update), kept);
    assert_eq!(
        build_arguments(&mut cluster, create("new", new)),
        ["debian:13-slim", "17", "postgresql-17-rum"]
    );
}

#[test]
fn program_is_outdated_while_a_copy_reports_an_older_revision() {
    let mut cluster = Cluster::with_database();
    let newest = DatabaseEngine::Postgres.program_revision();
    assert_eq!(cluster.database().outdated_program(), None);
    for (number, revision, is_outdated) in
        [(1, newest, false), (2, newest - 1, true), (2, newest + 1, false), (3, 0, true)]
    {
        let report = PartReport { revision, ..PartReport::default() };
        assert!(cluster.store(copy(number), StoreWrite::Report(Box::new(report))));
        assert_eq!(cluster.database().outdated_program().is_some(), is_outdated);
    }
}
