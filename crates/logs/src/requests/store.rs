//! Stores an edge's reports. Its lines are written at once. Its counts are added up for a minute, and then written as
//! a line for each path and release: `<release> <requests> <failed> <microseconds> <path>`. Until then
//! they are also appended to a journal, so that a server that is killed loses none.

use std::collections::BTreeMap;
use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::ops::Range;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use temps_core::model::{EnvironmentId, MINUTE, Millis, ReleaseId};
use temps_core::text::log_stream::LogStream;

use super::{PathCounts, PathRow, PathTable, Report};
use crate::archive::{Archive, Kind, Mask};
use crate::group::Origin;
use crate::line::NANOS_PER_MS;

/// The number of paths that are stored for each minute.
const STORED_PATHS: usize = 256;
/// The number of paths that a query keeps apart.
const QUERIED_PATHS: usize = 4_096;
const DROPPED: &str =
    "further requests failed or were slow here, too many to list; `temps metrics` counts them";

/// An environment's counts of the current minute.
#[derive(Debug)]
pub(crate) struct RecentPaths {
    table: PathTable,
    /// The time of the latest report, unless its counts are stored.
    reported_at: Option<Millis>,
}

impl Default for RecentPaths {
    fn default() -> Self {
        Self { table: PathTable::new(STORED_PATHS), reported_at: None }
    }
}

impl RecentPaths {
    fn add(&mut self, at: Millis, path: &str, release: Option<ReleaseId>, counts: PathCounts) {
        self.table.add(path, release, counts);
        self.reported_at = Some(at);
    }
}

impl Archive {
    /// Adds an edge's report. `process_of` names the process of a release that serves requests.
    ///
    /// # Errors
    /// Fails if a line cannot be written.
    pub fn add_report(
        &self,
        Report { environment, paths, lines, has_dropped_lines }: Report,
        process_of: &dyn Fn(Option<ReleaseId>) -> String,
        mask: Mask<'_>,
        now: Millis,
    ) -> io::Result<()> {
        let mut all_recent = self.recent_paths.lock();
        let recent = all_recent.entry(environment).or_default();
        let mut result = self.store_if_due(environment, recent, now);
        let mut journal = String::new();
        for row in paths.into_iter().map(|row| masked(row, mask)) {
            recent.add(now, &row.path, row.release, row.counts);
            journal.push_str(&format!("{now} {}\n", format_row(&row)));
        }
        if !journal.is_empty() {
            result = result.and(append(&self.journal_path(environment), &journal));
        }
        let mut by_origin = BTreeMap::<_, Vec<_>>::new();
        for line in &lines {
            let origin =
                Origin { instance: line.instance, release: line.release, process: process_of(line.release) };
            by_origin.entry(origin).or_default().push((line.at, mask(line.text().as_bytes())));
        }
        for (origin, lines) in by_origin {
            result = result.and(self.add(environment, (Kind::Requests, LogStream::Request), &origin, lines));
        }
        if has_dropped_lines {
            let start = lines.iter().map(|line| line.at).fold(now, Millis::min);
            result = result.and(self.add_gap(environment, &Origin::default(), start..=now, DROPPED));
        }
        result
    }

    /// Writes the counts of the minutes that have ended by `now`.
    ///
    /// # Errors
    /// Fails if the counts cannot be written, which loses them.
    pub fn store_paths(&self, now: Millis) -> io::Result<()> {
        let mut all_recent = self.recent_paths.lock();
        let results =
            all_recent.iter_mut().map(|(environment, recent)| self.store_if_due(*environment, recent, now));
        let result = Vec::from_iter(results).into_iter().collect();
        all_recent.retain(|_, recent| recent.reported_at.is_some());
        result
    }

    /// Returns the counts by path and release of the minutes whose last report lies in `period`.
    ///
    /// # Errors
    /// Fails if a file cannot be read.
    pub fn count_paths(
        &self,
        environment: EnvironmentId,
        period: Range<Millis>,
        mask: Mask<'_>,
        is_cancelled: &dyn Fn() -> bool,
    ) -> io::Result<Vec<PathRow>> {
        let mut table = PathTable::new(QUERIED_PATHS);
        let nanos = period.start.saturating_mul(NANOS_PER_MS)..period.end.saturating_mul(NANOS_PER_MS);
        let segments = {
            let all_recent = self.recent_paths.lock();
            let recent =
                all_recent.get(&environment).filter(|r| r.reported_at.is_some_and(|at| period.contains(&at)));
            for PathRow { path, release, counts } in recent.iter().flat_map(|recent| recent.table.rows()) {
                table.add(&path, release, counts);
            }
            self.list(environment, &[Kind::Paths], |_, p| nanos.start <= *p.end() && *p.start() < nanos.end)
        };
        let mut buffer = Vec::new();
        for listed in segments.iter().take_while(|_| !is_cancelled()) {
            listed.read_into(&mut buffer)?;
            let lines = listed.lines(&buffer).filter(|line| nanos.contains(&line.at));
            for (path, release, counts) in lines.filter_map(|line| parse_row(line.text)) {
                table.add(path, release, counts);
            }
        }
        Ok(table.rows().map(|row| masked(row, mask)).collect())
    }

    /// Takes up the counts that an earlier server has not stored. A journal that cannot be read is lost.
    pub(crate) fn read_journal(&self, environment: EnvironmentId) {
        let Ok(text) = fs::read_to_string(self.journal_path(environment)) else { return };
        let stored = self.list(environment, &[Kind::Paths], |_, _| true);
        let stored_until = stored.iter().map(|listed| listed.segment.end() / NANOS_PER_MS).max();
        let mut recent = RecentPaths::default();
        for (at, row) in
            text.split_inclusive('\n').filter_map(|line| line.strip_suffix('\n')?.split_once(' '))
        {
            let at = at.parse().ok().filter(|at| Some(*at) > stored_until);
            if let Some((at, (path, release, counts))) = at.zip(parse_row(row.as_bytes())) {
                recent.add(at, path, release, counts);
            }
        }
        self.recent_paths.lock().insert(environment, recent);
    }

    fn journal_path(&self, environment: EnvironmentId) -> PathBuf {
        self.dir.join(environment.0.to_string()).join("journal")
    }

    fn store_if_due(
        &self,
        environment: EnvironmentId,
        recent: &mut RecentPaths,
        now: Millis,
    ) -> io::Result<()> {
        let Some(at) = recent.reported_at.take_if(|at| *at / MINUTE != now / MINUTE) else { return Ok(()) };
        let lines = recent.table.drain().into_iter().map(|row| (at, format_row(&row)));
        let result = self.add(environment, (Kind::Paths, LogStream::Request), &Origin::default(), lines);
        // If this fails, the times of its lines show that they are stored.
        let _ = fs::remove_file(self.journal_path(environment));
        result
    }
}

fn append(path: &Path, text: &str) -> io::Result<()> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(path.parent().unwrap_or(path))?;
    OpenOptions::new().append(true).create(true).mode(0o600).open(path)?.write_all(text.as_bytes())
}

fn masked(row: PathRow, mask: Mask<'_>) -> PathRow {
    PathRow { path: String::from_utf8_lossy(&mask(row.path.as_bytes())).into_owned(), ..row }
}

fn format_row(
    PathRow { path, release, counts: PathCounts { requests, failed, micros } }: &PathRow,
) -> String {
    format!("{} {requests} {failed} {micros} {path}", release.unwrap_or_default().0)
}

fn parse_row(text: &[u8]) -> Option<(&str, Option<ReleaseId>, PathCounts)> {
    let mut fields = str::from_utf8(text).ok()?.splitn(5, ' ');
    let mut number = || fields.next()?.parse::<u64>().ok();
    let release = Some(ReleaseId(number()?)).filter(|release| release.0 > 0);
    let counts = PathCounts { requests: number()?, failed: number()?, micros: number()? };
    Some((fields.next()?, release, counts))
}
