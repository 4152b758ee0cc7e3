//! Writes a file at a path that the user has chosen. An existing file is replaced only if the caller says so,
//! and only once the new one is complete.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use tempfile::NamedTempFile;
use temps_identity::files::sync_dir;

use crate::exit::Failure;
use crate::screen::escape;

/// How much of an existing file is read to recognise it.
const HEAD_BYTES: u64 = 1_024;
/// Every backup is larger, because it holds the cluster's CA. An encrypted copy of a recovery key has about 500 bytes.
const MIN_BACKUP_BYTES: u64 = 900;

/// What a command writes. This decides who may read the file, and which file it may replace.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Content {
    /// A key or a dump, which replaces nothing.
    Secret,
    /// A cluster backup, which replaces an earlier one.
    Backup,
    /// A manual page, which replaces an earlier one.
    ManualPage,
    /// A `temps.toml`, which replaces any file. The caller has checked that the user asked for that.
    Settings,
}

/// A file that appears at its path only with [`OutputFile::finish`].
pub(crate) struct OutputFile {
    path: PathBuf,
    content: Content,
    temp_file: NamedTempFile,
}

/// Writes a whole file.
pub(crate) fn write(path: &Path, content: Content, bytes: &[u8]) -> Result<(), Failure> {
    let mut file = OutputFile::create(path, content)?;
    file.append(bytes).map_err(|error| write_error(path, &error))?;
    file.finish().map(drop)
}

impl OutputFile {
    pub(crate) fn create(path: &Path, content: Content) -> Result<Self, Failure> {
        check_replaceable(path, content)?;
        let mut builder = tempfile::Builder::new();
        #[cfg(unix)]
        if matches!(content, Content::ManualPage | Content::Settings) {
            let old = fs::metadata(path).map(|metadata| metadata.permissions());
            builder.permissions(old.unwrap_or_else(|_| std::os::unix::fs::PermissionsExt::from_mode(0o666)));
        }
        let temp_file = builder.prefix(".temps-").tempfile_in(directory_of(path));
        // The error's own text would name the temporary file.
        let temp_file = temp_file.map_err(|error| {
            let failure =
                |reason| Failure::usage(escape(&format!("cannot write {}: {reason}", path.display())));
            match error.kind() {
                io::ErrorKind::NotFound => {
                    failure(format!("there is no directory {}", directory_of(path).display()))
                        .help("create the directory, or choose another path")
                }
                kind => failure(kind.to_string()),
            }
        })?;
        Ok(Self { path: path.to_owned(), content, temp_file })
    }

    pub(crate) fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.temp_file.as_file_mut().write_all(bytes)
    }

    /// Moves the file to its path, and returns its size. A symbolic link is replaced, and not followed.
    pub(crate) fn finish(self) -> Result<u64, Failure> {
        let Self { path, content, temp_file } = self;
        // Syncing hundreds of manual pages would take seconds on a slow disk.
        let syncs = content != Content::ManualPage;
        if syncs {
            temp_file.as_file().sync_all().map_err(|error| write_error(&path, &error))?;
        }
        // Another file may have appeared during a long download.
        check_replaceable(&path, content)?;
        let file = temp_file.persist(&path).map_err(|error| write_error(&path, &error.error))?;
        if syncs {
            // Windows and some network file systems cannot sync a directory.
            let _ = sync_dir(directory_of(&path));
        }
        Ok(file.metadata()?.len())
    }
}

fn check_replaceable(path: &Path, content: Content) -> Result<(), Failure> {
    // A missing file has nothing to lose, and any other error also prevents the write.
    let Ok(metadata) = fs::metadata(path) else { return Ok(()) };
    let has_head = |is_own: &dyn Fn(&str) -> bool| {
        let mut head = Vec::new();
        let result = File::open(path).and_then(|file| file.take(HEAD_BYTES).read_to_end(&mut head));
        // Scripts create empty files with `mktemp`.
        result.is_ok() && (head.is_empty() || is_own(&String::from_utf8_lossy(&head)))
    };
    let problem = match content {
        // Distributions install manual pages as links, whose targets stay as they are.
        Content::ManualPage if path.is_symlink() => return Ok(()),
        _ if !metadata.is_file() => "exists, and is not a regular file",
        Content::Secret => "exists, and may still be needed",
        Content::Backup if !has_head(&|head| is_backup(head, metadata.len())) => {
            "exists, and is not a backup"
        }
        Content::ManualPage if !has_head(&|head| head.lines().any(is_manual_title)) => {
            "exists, and is not a manual page of Temps"
        }
        Content::Backup | Content::ManualPage | Content::Settings => return Ok(()),
    };
    Err(Failure::usage(escape(&format!("{} {problem}", path.display())))
        .help("choose another name, or remove the file"))
}

/// Without its key, an age file shows only its size and its recipients. A backup is for one X25519 key.
fn is_backup(head: &str, bytes: u64) -> bool {
    let header = head.lines().take_while(|line| !line.starts_with("--- "));
    // Some age libraries add a meaningless "grease" recipient.
    let recipients = header.filter(|line| line.starts_with("-> ") && !line.contains("-grease"));
    bytes >= MIN_BACKUP_BYTES
        && head.starts_with("age-encryption.org/v1\n-> X25519 ")
        && recipients.count() == 1
}

fn is_manual_title(line: &str) -> bool {
    line.starts_with(".TH ") && line.contains(" Temps")
}

pub(crate) fn directory_of(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

pub(crate) fn write_error(path: &Path, error: &io::Error) -> Failure {
    Failure::other(escape(&format!("cannot write {}: {error}", path.display())))
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt;

    use super::{Content, OutputFile, write};

    fn age_file(recipients: usize, bytes: usize) -> String {
        let recipients = "-> X25519 share\nkey\n".repeat(recipients);
        format!("{:x<bytes$}", format!("age-encryption.org/v1\n{recipients}--- mac\n"))
    }

    #[test]
    fn replaces_only_its_own_kind() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("file");
        let (backup, key, shared) = (age_file(1, 2_000), age_file(1, 520), age_file(2, 2_000));
        for (content, old, is_replaced) in [
            (Content::Backup, backup.as_str(), true),
            (Content::Backup, key.as_str(), false),
            (Content::Backup, shared.as_str(), false),
            (Content::Backup, "", true),
            (Content::Backup, "# The recovery key of a temps cluster.", false),
            (Content::Backup, "age-encryption.org/v1\n-> scrypt salt 18", false),
            (Content::Secret, backup.as_str(), false),
            (Content::ManualPage, ".TH temps 1 \"temps 0.17.0\" Temps", true),
            (Content::ManualPage, ".TH temps 1 2020 Weather", false),
            (Content::Settings, "name = 'shop'", true),
        ] {
            fs::write(&path, old).unwrap();
            assert_eq!(write(&path, content, b"new").is_ok(), is_replaced, "{old}");
            assert_eq!(fs::read_to_string(&path).unwrap(), if is_replaced { "new" } else { old });
        }
        assert!(write(directory.path(), Content::Settings, b"new").is_err());
    }

    #[test]
    fn unfinished_write_leaves_the_old_file() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("file");
        let backup = age_file(1, 2_000);
        fs::write(&path, &backup).unwrap();
        OutputFile::create(&path, Content::Backup).unwrap().append(b"half").unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), backup);
        let file = OutputFile::create(&path, Content::Backup).unwrap();
        fs::write(&path, "written meanwhile").unwrap();
        assert!(file.finish().is_err());
        assert_eq!(fs::read_to_string(&path).unwrap(), "written meanwhile");
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1);
    }

    #[test]
    fn missing_directory_is_named() {
        let directory = tempfile::tempdir().unwrap();
        let missing = directory.path().join("nope");
        let failure = write(&missing.join("x.age"), Content::Backup, b"new").unwrap_err();
        assert!(
            failure.message.ends_with(&format!("there is no directory {}", missing.display())),
            "{failure}"
        );
    }

    #[test]
    fn private_settings_stay_private() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("temps.toml");
        write(&path, Content::Secret, b"old").unwrap();
        write(&path, Content::Settings, b"new").unwrap();
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
    }
}
