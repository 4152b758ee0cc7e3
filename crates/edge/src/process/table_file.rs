//! The file with an edge's last table: one line of JSON with a whole table, and then a line for each [`Patch`].
//!
//! Only large tables are followed by patches. Versions that do not know patches take such a file for damaged and wait for their
//! server, so they never serve its outdated first line.

use std::fs::OpenOptions;
use std::io::{self, Write};
use std::path::Path;

use serde::Serialize;
use serde::de::IgnoredAny;
use temps_core::table::Table;
use temps_identity::files::{self, Readers};

use crate::process::patch::Patch;

/// Up to so many bytes, writing a whole table takes hardly longer than waiting for the disk.
const SMALL: u64 = 64 * 1024;

/// What this process has written to the file.
#[derive(Debug)]
pub(super) struct Written {
    table: Table,
    /// Bytes of the first line.
    whole: u64,
    /// Bytes of the file.
    length: u64,
}

/// Returns when the table survives a power loss.
pub(super) fn write(path: &Path, before: Option<Written>, table: Table) -> io::Result<Written> {
    if let Some(before) = before.filter(|before| before.whole > SMALL && before.length < 2 * before.whole)
        && let Ok(length) = append(path, &before, &table)
    {
        return Ok(Written { table, length, ..before });
    }
    let line = line(&table)?;
    files::replace(path, &line, Readers::Owner)?;
    Ok(Written { table, whole: line.len() as u64, length: line.len() as u64 })
}

/// Answers the new length of the file.
fn append(path: &Path, before: &Written, table: &Table) -> io::Result<u64> {
    let mut file = OpenOptions::new().append(true).open(path)?;
    if file.metadata()?.len() != before.length {
        return Err(io::Error::other("somebody else has changed the file"));
    }
    let line = line(&Patch::between(&before.table, table.clone()))?;
    file.write_all(&line)?;
    file.sync_data()?;
    Ok(before.length + line.len() as u64)
}

fn line(value: &impl Serialize) -> io::Result<Vec<u8>> {
    let mut line = serde_json::to_vec(value)?;
    line.push(b'\n');
    Ok(line)
}

/// The newest table in the content of a file.
pub(super) fn parse(content: &[u8]) -> serde_json::Result<Table> {
    let mut lines = content.split_inclusive(|byte| *byte == b'\n');
    let mut table = serde_json::from_slice(lines.next().unwrap_or_default())?;
    for line in lines {
        match serde_json::from_slice::<Patch>(line) {
            Ok(patch) => table = patch.apply(table),
            Err(_) if is_unfinished(line) => break,
            Err(error) => return Err(error),
        }
    }
    Ok(table)
}

/// Whether a crash cut a line short, so that it was never acknowledged. Only its syntax tells: read as a patch, a line that
/// ends within a key has a wrong key.
fn is_unfinished(line: &[u8]) -> bool {
    !line.ends_with(b"\n") && serde_json::from_slice::<IgnoredAny>(line).is_err_and(|error| error.is_eof())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::{Table, parse, write};
    use crate::process::patch::tests::table;

    #[test]
    fn the_file_always_has_the_newest_table_and_does_not_grow_for_ever() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("table.json");
        let (mut written, mut lines) = (None, Vec::new());
        for first in 0..40 {
            match first {
                30 => fs::remove_file(&path).unwrap(),
                35 => fs::write(&path, "{}\n").unwrap(),
                _ => {}
            }
            let next = table(first * 20..first * 20 + 200);
            written = Some(write(&path, written, next.clone()).unwrap());
            let content = fs::read_to_string(&path).unwrap();
            assert_eq!(parse(content.as_bytes()).unwrap(), next);
            lines.push(content.lines().count());
        }
        assert!((5..15).contains(lines.iter().max().unwrap()), "{lines:?}");
    }

    /// The content of a file to which tables of so many routes were written.
    fn after(sizes: &[u64]) -> Vec<u8> {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("table.json");
        sizes.iter().fold(None, |written, size| Some(write(&path, written, table(0..*size)).unwrap()));
        fs::read(path).unwrap()
    }

    #[test]
    fn a_crash_loses_only_the_unfinished_patch_and_damage_never_brings_an_old_table_back() {
        let (before, content) = (table(0..200), after(&[201, 200, 199]));
        for at in after(&[201, 200]).len()..content.len() {
            if at < content.len() - 1 {
                assert_eq!(parse(&content[..at]).unwrap(), before, "cut at {at}");
            }
            let mut damaged = content.clone();
            damaged[at] = 0;
            assert!(parse(&damaged).is_err(), "damaged at {at}");
        }
    }

    #[test]
    fn versions_without_patches_read_the_newest_table_or_none() {
        assert_eq!(serde_json::from_slice::<Table>(&after(&[5, 4])).unwrap(), table(0..4));
        assert!(serde_json::from_slice::<Table>(&after(&[200, 199])).is_err());
        assert_eq!(parse(&serde_json::to_vec(&table(0..4)).unwrap()).unwrap(), table(0..4));
    }
}
