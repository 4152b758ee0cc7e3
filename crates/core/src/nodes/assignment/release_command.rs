//! Adapts the task of an instance that runs a release command. The task gets the database login for the lock
//! guard or the rehearsal. A rehearsal also gets scratch database servers and empty volumes.

use super::InstanceTask;
use crate::databases::migrations;
use crate::databases::routing::{self, POOL_PORT, POSTGRES_PORT};
use crate::model::{ClusterState, Environment, Redacted, Release};

/// Size of the empty tmpfs that replaces each volume while a release command is rehearsed.
const VOLUME_BYTES: u64 = 256 << 20;

pub(super) fn adapt(
    task: &mut InstanceTask,
    state: &ClusterState,
    environment: &Environment,
    release: &Release,
) {
    for (old, new) in migrations::credentials_of(state, &task.instance) {
        for value in task.variables.values_mut().chain(task.files.values_mut()) {
            value.0 = with_login(&value.0, &old, &new);
        }
    }
    if !task.instance.is_rehearsal {
        return;
    }
    for database in routing::linked_postgres(state, environment) {
        let links = release.spec.network.links.iter().filter(|(_, project)| **project == database.name);
        let hosts = links.map(|(host, _)| host).chain([&database.name]).cloned().collect();
        task.scratch_hosts.insert(database.name.clone(), hosts);
    }
    task.link_names.clear();
    let paths = std::mem::take(&mut task.volumes).into_values();
    task.process.container.tmpfs.extend(paths.map(|path| (path, Some(VOLUME_BYTES))));
    task.disposable = ["/".to_owned()].into();
    task.variables.insert("TEMPS_REHEARSAL".to_owned(), Redacted("1".to_owned()));
}

/// Replaces the credentials `old` with `new` in every URL in `text`. Also points those URLs at PostgreSQL's
/// own port, because the connection pool does not know the new login.
fn with_login(text: &str, old: &str, new: &str) -> String {
    let mut parts = text.split(old);
    let mut result = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let end =
            part.find(|c: char| !c.is_ascii_alphanumeric() && !"-_.:".contains(c)).unwrap_or(part.len());
        let (address, rest) = part.split_at(end);
        let direct =
            address.strip_suffix(&format!(":{POOL_PORT}")).map(|host| format!("{host}:{POSTGRES_PORT}"));
        result.extend([new, direct.as_deref().unwrap_or(address), rest]);
    }
    result
}

#[cfg(test)]
mod tests {
    #[test]
    fn customised_urls_get_the_login_and_the_direct_port() {
        let text = "a: pg+async://app:x@db:6432/a?b=:6432\nb: pg://app:x@db\nc: pg://app:y@other:6432";
        let expected = "a: pg+async://new:z@db:5432/a?b=:6432\nb: pg://new:z@db\nc: pg://app:y@other:6432";
        assert_eq!(super::with_login(text, "//app:x@", "//new:z@"), expected);
    }
}
