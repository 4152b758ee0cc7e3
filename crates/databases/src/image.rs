//! The build context of a database's image.

use temps_core::model::DatabaseEngine;

macro_rules! files {
    ($($path:literal),* $(,)?) => {
        [$(($path, include_str!(concat!("../image/", $path)))),*]
    };
}

const SHARED_FILES: &[(&str, &str)] = &files![
    "temps_database/__init__.py",
    "temps_database/backup_failures.py",
    "temps_database/contract.py",
    "temps_database/imports/__init__.py",
    "temps_database/imports/client.py",
    "temps_database/node.py",
    "temps_database/processes.py",
    "temps_database/relay.py",
];

const POSTGRES_FILES: &[(&str, &str)] = &files![
    "Dockerfile",
    "bin/guarded-pg-rewind",
    "bin/limited-postgres",
    "bin/pgbackrest-archive",
    "bin/reserve-timelines",
    "bin/temps-database",
    "temps_database/access.py",
    "temps_database/activity.py",
    "temps_database/archive.py",
    "temps_database/backups.py",
    "temps_database/cgroup.py",
    "temps_database/dumps.py",
    "temps_database/imports/cleanup.py",
    "temps_database/imports/cutover.py",
    "temps_database/imports/dump.py",
    "temps_database/imports/fence.py",
    "temps_database/imports/loader.py",
    "temps_database/imports/names.py",
    "temps_database/imports/obstacles.py",
    "temps_database/imports/omissions.py",
    "temps_database/imports/operations.py",
    "temps_database/imports/plan.py",
    "temps_database/imports/replication.py",
    "temps_database/imports/row_security.py",
    "temps_database/imports/sessions.py",
    "temps_database/imports/source.py",
    "temps_database/imports/sql_script.py",
    "temps_database/imports/staging.py",
    "temps_database/imports/state.py",
    "temps_database/imports/survey.py",
    "temps_database/imports/target.py",
    "temps_database/imports/upload.py",
    "temps_database/leftovers.py",
    "temps_database/lock_guard.py",
    "temps_database/locks.py",
    "temps_database/logins.py",
    "temps_database/member.py",
    "temps_database/memory_guard.py",
    "temps_database/pgbackrest.py",
    "temps_database/pool.py",
    "temps_database/postgres.py",
    "temps_database/progress.py",
    "temps_database/rehearsal/__init__.py",
    "temps_database/rehearsal/catalog.py",
    "temps_database/rehearsal/history.py",
    "temps_database/rehearsal/probes.py",
    "temps_database/rehearsal/rows.py",
    "temps_database/rehearsal/scratch.py",
    "temps_database/rehearsal/supervisor.py",
    "temps_database/rehearsal/tree.py",
    "temps_database/rehearsal/verdict.py",
    "temps_database/rehearsal/worker.py",
    "temps_database/restore.py",
    "temps_database/rewind.py",
    "temps_database/shortages.py",
    "temps_database/timelines.py",
    "temps_database/tls.py",
    "temps_database/tuning.py",
];

/// `build_context` strips the leading `valkey/`, so that the Dockerfile is at the root of the build context.
const VALKEY_FILES: &[(&str, &str)] = &files![
    "valkey/Dockerfile",
    "bin/temps-valkey",
    "temps_database/valkey/__init__.py",
    "temps_database/valkey/backups.py",
    "temps_database/valkey/clients.py",
    "temps_database/valkey/data.py",
    "temps_database/valkey/dumps.py",
    "temps_database/valkey/member.py",
    "temps_database/valkey/queues.py",
    "temps_database/valkey/replication.py",
    "temps_database/valkey/repository.py",
    "temps_database/valkey/sentinel.py",
    "temps_database/valkey/server.py",
];

fn files(engine: DatabaseEngine) -> Vec<(&'static str, &'static str)> {
    match engine {
        DatabaseEngine::Postgres => [SHARED_FILES, POSTGRES_FILES].concat(),
        DatabaseEngine::Valkey => [SHARED_FILES, VALKEY_FILES].concat(),
    }
}

/// Returns a tar archive. One program always returns the same bytes.
#[must_use]
pub fn build_context(engine: DatabaseEngine) -> Vec<u8> {
    let revision = engine.program_revision().to_string();
    let mut files: Vec<(&str, &str)> = files(engine);
    files.push(("temps_database/revision", &revision));
    let mut archive = tar::Builder::new(Vec::new());
    for (path, content) in files {
        let path = path.trim_start_matches("valkey/");
        let mut header = tar::Header::new_gnu();
        header.set_size(content.len() as u64);
        header.set_mode(if path.starts_with("bin/") { 0o755 } else { 0o644 });
        archive.append_data(&mut header, path, content.as_bytes()).expect("writing to memory cannot fail");
    }
    archive.into_inner().expect("writing to memory cannot fail")
}

#[cfg(test)]
mod tests {
    use sha2::{Digest, Sha256};

    use super::{DatabaseEngine, files};

    #[test]
    fn revision_rises_when_the_program_changes() {
        for engine in DatabaseEngine::ALL {
            let mut hash = Sha256::new();
            for (path, content) in files(engine) {
                hash.update(format!("{path}\0{content}\0"));
            }
            let digest = hex::encode(&hash.finalize()[..8]);
            let name = engine.name();
            let recorded: Vec<_> =
                include_str!("../revisions.txt").lines().filter(|line| line.starts_with(name)).collect();
            assert_eq!(
                recorded.last().copied(),
                Some(format!("{name} {} {digest}", engine.program_revision()).as_str()),
                "raise `DatabaseEngine::program_revision`, and add a line to crates/databases/revisions.txt"
            );
            assert_eq!(recorded.len(), engine.program_revision() as usize, "each revision has one line");
        }
    }

    #[test]
    fn dockerfiles_build_the_original_platform_by_default() {
        for (engine, major) in [(DatabaseEngine::Postgres, 17), (DatabaseEngine::Valkey, 8)] {
            let platform = engine.original_platform();
            assert_eq!((platform.major, platform.base_image().as_str()), (major, "debian:13-slim"));
            let (_, dockerfile) =
                files(engine).into_iter().find(|(path, _)| path.ends_with("Dockerfile")).unwrap();
            assert!(
                dockerfile.contains(&format!("ARG BASE=debian:13-slim\nFROM $BASE\nARG MAJOR={major}\n"))
            );
        }
    }
}
