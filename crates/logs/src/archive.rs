//! The logs of all environments on one node.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use parking_lot::Mutex;
use temps_core::model::{EnvironmentId, Millis};
use temps_core::text::log_stream::LogStream;

use crate::group::{Group, Origin};
use crate::line::{Checkpoint, Encoder, Lines, NANOS_PER_MS};
use crate::requests::RecentPaths;
use crate::retention::Limits;

/// Replaces the secrets in a line.
pub type Mask<'a> = &'a dyn Fn(&[u8]) -> Vec<u8>;

temps_core::named_enum! {
    /// The name of each kind is that of its directory.
    #[derive(PartialOrd, Ord)]
    pub enum Kind {
        /// What instances have printed.
        Output = "output",
        /// The responses to failed health checks.
        Checks = "checks",
        /// Failed and slow requests.
        Requests = "requests",
        /// Where lines of the other kinds are missing.
        Gaps = "gaps",
        /// Requests by path, for each minute.
        Paths = "paths",
    }
}

pub(crate) type SharedGroup = Arc<Mutex<Group>>;

#[derive(Debug)]
pub struct Archive {
    pub(crate) dir: PathBuf,
    pub(crate) limits: Limits,
    /// Why files of one environment, or of all, could not be listed.
    pub(crate) errors: BTreeMap<Option<EnvironmentId>, io::Error>,
    pub(crate) groups: Mutex<BTreeMap<(EnvironmentId, Kind), SharedGroup>>,
    /// The counts that are not stored yet. This lock is taken before that of any group.
    pub(crate) recent_paths: Mutex<BTreeMap<EnvironmentId, RecentPaths>>,
}

impl Archive {
    /// Returns the archive's directory. It lies in one that applications cannot read.
    #[must_use]
    pub fn dir_in(data_dir: &Path) -> PathBuf {
        data_dir.join("logs/archive")
    }

    /// Reads the list of files. The directory is created with the first line. What cannot be read is left out, and
    /// searches say so, because a damaged log must not keep a node from starting.
    #[must_use]
    pub fn open(dir: PathBuf, limits: Limits) -> Self {
        let (mut groups, mut errors) = (BTreeMap::new(), BTreeMap::new());
        let environments = list(&dir, |name| name.parse().ok().map(EnvironmentId));
        let environments = environments.map_err(|error| errors.insert(None, error)).unwrap_or_default();
        for &(environment, ref path) in &environments {
            let mut record = |error| _ = errors.insert(Some(environment), error);
            for (kind, path) in list(path, Kind::from_name).map_err(&mut record).unwrap_or_default() {
                let mut group = Group::new(path);
                group.load().unwrap_or_else(&mut record);
                groups.insert((environment, kind), Arc::new(Mutex::new(group)));
            }
        }
        let archive =
            Self { dir, limits, errors, groups: Mutex::new(groups), recent_paths: Mutex::default() };
        environments.iter().for_each(|(environment, _)| archive.read_journal(*environment));
        archive
    }

    /// Appends to an instance's output.
    ///
    /// # Errors
    /// Fails without storing any of the lines, for example on a full disk.
    pub fn append_output(
        &self,
        environment: EnvironmentId,
        origin: &Origin,
        lines: &Lines,
    ) -> io::Result<()> {
        self.group(environment, Kind::Output).lock().append(origin, lines)
    }

    /// Stores the response to a failed health check.
    ///
    /// # Errors
    /// Fails if the lines cannot be written.
    pub fn add_check(
        &self,
        environment: EnvironmentId,
        origin: &Origin,
        at: Millis,
        lines: &[String],
    ) -> io::Result<()> {
        self.add(environment, (Kind::Checks, LogStream::Check), origin, lines.iter().map(|line| (at, line)))
    }

    /// Records that lines are missing in `period`. Searches count the gaps with the same `text`, and show one of them.
    ///
    /// # Errors
    /// Fails if the line cannot be written.
    pub fn add_gap(
        &self,
        environment: EnvironmentId,
        origin: &Origin,
        period: RangeInclusive<Millis>,
        text: &str,
    ) -> io::Result<()> {
        let line = (*period.end(), format!("{} {text}", period.start()));
        self.add(environment, (Kind::Gaps, LogStream::Notice), origin, [line])
    }

    /// Returns the last stored line of an instance's output.
    #[must_use]
    pub fn checkpoint(&self, environment: EnvironmentId, origin: &Origin) -> Option<Checkpoint> {
        Some(Checkpoint(self.existing(environment, Kind::Output)?.lock().newest(origin)?.1.end()))
    }

    /// Returns the time up to which an environment's output was deleted, and must not be stored again.
    #[must_use]
    pub fn expired_until(&self, environment: EnvironmentId) -> Option<Millis> {
        Some(self.existing(environment, Kind::Output)?.lock().expired_until? / NANOS_PER_MS)
    }

    /// Compresses the output of an instance that has been removed.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    pub fn finish_output(&self, environment: EnvironmentId, origin: &Origin) -> io::Result<()> {
        let Some(group) = self.existing(environment, Kind::Output) else { return Ok(()) };
        let mut group = group.lock();
        let newest = group.newest(origin).map(|(id, _)| id.clone());
        newest.map_or(Ok(()), |id| group.seal(&id))
    }

    /// Deletes the logs of the environments that no longer exist.
    ///
    /// # Errors
    /// Fails if a directory cannot be deleted.
    pub fn remove_environments(&self, exists: impl Fn(EnvironmentId) -> bool) -> io::Result<()> {
        self.recent_paths.lock().retain(|environment, _| exists(*environment));
        self.groups.lock().retain(|(environment, _), _| exists(*environment));
        let removed = list(&self.dir, |name| name.parse().ok().filter(|id| !exists(EnvironmentId(*id))))?;
        removed.into_iter().try_for_each(|(_, path)| fs::remove_dir_all(path))
    }

    pub(crate) fn add(
        &self,
        environment: EnvironmentId,
        (kind, stream): (Kind, LogStream),
        origin: &Origin,
        lines: impl IntoIterator<Item = (Millis, impl AsRef<[u8]>)>,
    ) -> io::Result<()> {
        let group = self.group(environment, kind);
        let mut group = group.lock();
        let mut encoder = Encoder::after(group.newest(origin).map(|(_, segment)| Checkpoint(segment.end())));
        lines.into_iter().for_each(|(at, text)| encoder.push(at, stream, true, text.as_ref()));
        encoder.take().map_or(Ok(()), |lines| group.append(origin, &lines))
    }

    pub(crate) fn existing(&self, environment: EnvironmentId, kind: Kind) -> Option<SharedGroup> {
        self.groups.lock().get(&(environment, kind)).cloned()
    }

    fn group(&self, environment: EnvironmentId, kind: Kind) -> SharedGroup {
        let dir = || self.dir.join(environment.0.to_string()).join(kind.as_str());
        let mut groups = self.groups.lock();
        Arc::clone(
            groups.entry((environment, kind)).or_insert_with(|| Arc::new(Mutex::new(Group::new(dir())))),
        )
    }
}

/// Returns the entries of a directory whose names `parse` accepts. A missing directory has none.
fn list<T>(dir: &Path, parse: impl Fn(&str) -> Option<T>) -> io::Result<Vec<(T, PathBuf)>> {
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        result => result?.collect::<io::Result<Vec<_>>>()?,
    };
    Ok(entries.iter().filter_map(|entry| Some((parse(entry.file_name().to_str()?)?, entry.path()))).collect())
}
