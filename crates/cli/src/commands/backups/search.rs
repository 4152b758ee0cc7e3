//! Finds the backup to recover from.
//!
//! Anybody with write access to the destination can add files, so file names are not trusted. They only
//! determine which files are downloaded. The backup is chosen by its header, which is verified with the
//! recovery key.
//!
//! A backup's era is the number of recoveries that the cluster had gone through when it wrote the backup.

#[cfg(test)]
pub(crate) mod tests;

use temps_bucket::{ObjectStore, StoredObject, backup_names};
use temps_identity::AgeError;
use temps_identity::recovery::RecoverySecret;
use temps_wire::backup::{BackupError, BackupHeader};

const MAX_BACKUP_BYTES: usize = 2 << 30;
/// Maximum size of a file that the search downloads, so that an untrusted file cannot exhaust memory. A
/// larger backup is read only if the user names it.
const MAX_SEARCHED_BYTES: u64 = 256 << 20;
/// Maximum number of skipped files to report by name. The rest are only counted.
const MAX_REPORTED_FILES: usize = 10;

/// Read access to a backup destination. Object keys are relative to the destination. Errors are messages for
/// users.
pub trait Destination {
    /// Returns the location in the form that users type, such as `s3://BUCKET/PREFIX`.
    fn location(&self) -> String;
    /// Lists the files in `dir` whose names begin with `start`. `dir` must be empty or end with a slash.
    fn files(&self, dir: &str, start: &str) -> impl Future<Output = Result<Vec<StoredObject>, String>>;
    /// Downloads the file `key`. Returns `None` if there is no such file.
    fn read(&self, key: &str, max_bytes: usize) -> impl Future<Output = Result<Option<Vec<u8>>, String>>;
}

/// A backup that has been verified with the recovery key.
pub struct FoundBackup {
    pub name: String,
    pub header: BackupHeader,
    /// The encrypted file.
    pub file: Vec<u8>,
}

pub struct BackupSearch<'a, D> {
    pub destination: &'a D,
    pub key: &'a RecoverySecret,
    /// Prints a message for the user about a file that the search skipped.
    pub report: &'a mut dyn FnMut(&str),
}

#[derive(Default)]
struct Scan {
    newest: Option<FoundBackup>,
    /// The highest era found, and the name of the newest backup from that era.
    last_era: Option<(u32, String)>,
    /// The name of the newest file that was encrypted for a different recovery key. Such a file cannot be
    /// decrypted, so it is dated by the timestamp in its name.
    for_other_key: Option<String>,
    skipped: usize,
}

impl Destination for ObjectStore {
    fn location(&self) -> String {
        self.target().to_string()
    }

    async fn files(&self, dir: &str, start: &str) -> Result<Vec<StoredObject>, String> {
        Ok(self.list(&format!("{dir}{start}")).await?)
    }

    async fn read(&self, key: &str, max_bytes: usize) -> Result<Option<Vec<u8>>, String> {
        Ok(self.get(key, max_bytes).await?)
    }
}

impl<D: Destination> BackupSearch<'_, D> {
    /// Returns the backup called `name`, or the cluster's newest backup if `name` is `None`.
    ///
    /// # Errors
    /// Fails if no backup is found, or if a file cannot be downloaded. Also fails if the newest backup may be
    /// the wrong choice; the user must then name a backup.
    pub async fn find(&mut self, name: Option<&str>) -> Result<FoundBackup, String> {
        let (location, files) = (self.destination.location(), self.list().await?);
        if let Some(name) = name {
            let other = files.iter().rfind(|file| file.name != name);
            let advice =
                other.map(|file| format!(". To use another backup, give for example --backup {}", file.name));
            let advice = advice.unwrap_or_default();
            let file =
                self.read(name).await?.ok_or_else(|| format!("{location} has no file {name}{advice}"))?;
            let header = BackupHeader::read(&file, self.key).map_err(|error| {
                format!("{name}: {error}. Check that --key-file has this cluster's key{advice}")
            })?;
            return Ok(FoundBackup { name: name.to_owned(), header, file });
        }
        if files.is_empty() {
            return Err(format!(
                "{location} has no backup with a name such as temps-2026-03-01T021500Z.age. Give the same prefix or path, and the same --s3-endpoint, as in `temps backups add`, or name a file with --backup"
            ));
        }
        let Scan { newest, last_era, for_other_key, .. } = self.scan(&files).await?;
        let newest = newest.ok_or_else(|| {
            format!("{location} has no intact backup of this recovery key's cluster. Check that --key-file has the right key")
        })?;
        let name = &newest.name;
        if let Some((_, replacement)) = last_era.filter(|(era, _)| *era > newest.header.era) {
            return Err(format!(
                "the newest backup, {name}, is from a cluster that a recovery had replaced. The replacement's newest is {replacement}. Name the one of the cluster that served last with --backup"
            ));
        }
        if let Some(later) = for_other_key.filter(|other| *other > true_name(&newest.header))
            && !self.is_last_key(&newest.header).await?
        {
            return Err(format!(
                "{later} was encrypted for another key, which may be a newer recovery key of this cluster. Give that key with --key-file, or accept the newest backup for this key with --backup {name}"
            ));
        }
        Ok(newest)
    }

    /// Returns the newest backup that was taken after `chosen`. Ignores backups from an earlier era.
    ///
    /// # Errors
    /// Fails if the destination cannot be read.
    pub async fn find_later(&mut self, chosen: &BackupHeader) -> Result<Option<FoundBackup>, String> {
        let (mut files, name) = (self.list().await?, true_name(chosen));
        files.retain(|file| file.name > name && backup_names::era(&file.name) >= chosen.era);
        Ok(self.scan(&files).await?.newest.filter(|found| found.header.created_at > chosen.created_at))
    }

    /// Searches `files` for the newest valid backup, in reverse name order. To save downloads, reads a file
    /// only if its name shows a later time or a later era than the backups found so far.
    async fn scan(&mut self, files: &[StoredObject]) -> Result<Scan, String> {
        let mut scan = Scan::default();
        for StoredObject { name, bytes, .. } in files.iter().rev() {
            let is_earlier = scan.newest.as_ref().is_some_and(|found| *name < true_name(&found.header));
            if is_earlier && scan.last_era.as_ref().is_some_and(|(era, _)| backup_names::era(name) <= *era) {
                continue;
            }
            if *bytes > MAX_SEARCHED_BYTES {
                self.skip(&mut scan, name, "it is unusually large; to use it, name it with --backup");
                continue;
            }
            let Some(file) = self.read(name).await? else { continue };
            match BackupHeader::read(&file, self.key) {
                Ok(header) => self.compare(&mut scan, FoundBackup { name: name.clone(), header, file }),
                Err(error) => {
                    if matches!(error, BackupError::Encryption(AgeError::WrongKey)) {
                        scan.for_other_key.get_or_insert_with(|| name.clone());
                    }
                    self.skip(&mut scan, name, &error.to_string());
                }
            }
        }
        if scan.skipped > MAX_REPORTED_FILES {
            (self.report)(&format!("Skipped {} files in all", scan.skipped));
        }
        Ok(scan)
    }

    fn compare(&mut self, scan: &mut Scan, found: FoundBackup) {
        if scan.last_era.as_ref().is_none_or(|(era, _)| found.header.era > *era) {
            scan.last_era = Some((found.header.era, found.name.clone()));
        }
        if scan.newest.as_ref().is_none_or(|newest| found.header.created_at >= newest.header.created_at)
            && let Some(displaced) = scan.newest.replace(found)
        {
            self.skip(scan, &displaced.name, "it is older than its name says");
        }
    }

    fn skip(&mut self, scan: &mut Scan, name: &str, reason: &str) {
        scan.skipped += 1;
        if scan.skipped <= MAX_REPORTED_FILES {
            (self.report)(&format!("Skipped {name}: {reason}"));
        }
    }

    /// Returns whether this backup uses the cluster's latest recovery key. Each time a key is set, the
    /// cluster writes a marker file (a key notice) to the destination, with the time in its name.
    async fn is_last_key(&self, header: &BackupHeader) -> Result<bool, String> {
        let notices = self.destination.files(&header.files.dir(), "").await?;
        let times = notices.iter().filter_map(|file| header.files.verify_key_notice(&file.name));
        Ok(times.max() == Some(header.key_set_at))
    }

    async fn list(&self) -> Result<Vec<StoredObject>, String> {
        let files = self.destination.files("", backup_names::PREFIX).await.map_err(|error| {
            format!(
                "cannot list {}: {error}. Check the location, that you may list and read it, and a bucket's region, endpoint and keys",
                self.destination.location()
            )
        })?;
        Ok(backup_names::select(files))
    }

    /// Downloads a file. A failed download stops the search, because the file might be the backup to recover.
    async fn read(&self, name: &str) -> Result<Option<Vec<u8>>, String> {
        let result = self.destination.read(name, MAX_BACKUP_BYTES).await;
        result.map_err(|error| {
            format!("cannot read {name}: {error}. Repeat this command, or name another file with --backup")
        })
    }
}

/// Returns the file name that a backup should have, based on the time and era in its header.
fn true_name(header: &BackupHeader) -> String {
    backup_names::name(header.created_at, header.era)
}
