//! Decides which bind mounts become volumes.
//!
//! A wrong guess is harmful either way: data without a volume is lost, and a volume that is mounted over code
//! hides the code of later releases.

use std::path::{Path, PathBuf};

use super::application::is_code;
use super::draft::Draft;
use super::files::list_files;
use super::node::Node;
use super::placeholder;
use super::values::{has_word, is_inside, is_relative};

/// Words that mark a directory name as holding persistent data.
const DATA_WORDS: &str = "data appdata userdata pgdata db database databases sqlite storage state upload uploads \
    media mediafiles files attachments avatars documents photos backup backups instance letsencrypt acme";
/// Words in the names of directories that need no volume. Their contents are disposable, or come from a build
/// or from the operator.
const OTHER_WORDS: &str = "src lib modules vendor venv deps bundle packages dist build out bin obj target next \
    nuxt public static staticfiles assets templates migrations cache tmp temp log logs coverage test tests env \
    htmlcov report certs ssl tls ssh secrets nginx";
/// Directories of a container that never hold data.
const SYSTEM_DIRECTORIES: [&str; 6] = ["/dev", "/proc", "/sys", "/run", "/var/run", "/lib"];
/// Container directories that usually hold configuration rather than data.
const CONFIG_DIRECTORIES: [&str; 2] = ["/etc", "/usr/share/nginx"];
/// Usual names of the directory to which a Dockerfile copies the application.
const CODE_DIRECTORIES: [&str; 7] = ["app", "code", "src", "www", "html", "rails", "workspace"];
/// Host directories in which servers usually keep application data.
const HOST_DATA_DIRECTORIES: [&str; 4] = ["/srv", "/mnt", "/data", "/var/lib"];
const DATABASE_EXTENSIONS: [&str; 5] = ["db", "db3", "sqlite", "sqlite3", "duckdb"];

/// The kind of image that a path is mounted into.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Image {
    Built,
    Prebuilt,
    BackingService,
}

/// The kind of content in a bind mount, which decides whether the mount becomes a volume.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Content {
    Data,
    /// A single database file. It needs to persist, but only a directory can be a volume.
    DatabaseFile,
    /// Content that needs no volume: code, configuration, or a system path of the host such as `/var/run`.
    NoData,
    Unknown,
}

impl Content {
    /// Classifies a writable mount. A relative `source` is resolved against `root`.
    pub(super) fn of(root: &Path, source: &str, target: &str, image: Image) -> Self {
        // Inspect only relative sources. An absolute path refers to the Docker host, not to this machine.
        let local = is_relative(source).then(|| root.join(source)).filter(|path| path.exists());
        let extension = Path::new(target).extension().unwrap_or_default();
        if local.as_ref().map_or(!extension.is_empty(), |path| !path.is_dir()) {
            let is_database = DATABASE_EXTENSIONS.iter().any(|known| extension == *known);
            return if is_database { Self::DatabaseFile } else { Self::NoData };
        }
        if target == "/"
            || extension == "d"
            || target.starts_with("/docker-entrypoint")
            || is_below(target, &SYSTEM_DIRECTORIES)
            || source == target && is_below(target, &CONFIG_DIRECTORIES) && !has_data_name(target)
        {
            return Self::NoData;
        }
        let files = local.as_deref().map(list_files).unwrap_or_default();
        Self::of_directory(source, target, image, &files)
    }

    fn of_directory(source: &str, target: &str, image: Image, files: &[PathBuf]) -> Self {
        let has_code = matches!(name_of(source), "." | "..") || files.iter().any(|path| is_code(path));
        let is_named = has_data_name(source) || has_data_name(target);
        let has_other_name = [source, target].iter().any(|path| has_word(name_of(path), OTHER_WORDS));
        // Assume that a directory that is empty in the repository holds data that the container writes.
        let is_left_empty = files.is_empty()
            && is_inside(source)
            && placeholder::first(source).is_none()
            && !name_of(target).starts_with('.')
            && !has_other_name;
        let is_data = match image {
            _ if is_below(target, &CONFIG_DIRECTORIES) => {
                is_named && !has_code
                    || is_left_empty && Path::new(target).parent() == Some(Path::new("/etc"))
            }
            Image::BackingService => true,
            Image::Prebuilt => files.is_empty() || source.contains("data") || is_named && !has_code,
            Image::Built => {
                let is_in_data = has_word(target, "data storage uploads") || is_below(target, &["/var/lib"]);
                let is_on_server =
                    is_below(source, &HOST_DATA_DIRECTORIES) && !has_word(target, "conf config");
                let hides_code = has_code
                    || !is_in_data && CODE_DIRECTORIES.contains(&name_of(target))
                    || has_word(source, "src") && !files.is_empty();
                !hides_code && (is_named || is_left_empty || (is_in_data || is_on_server) && !has_other_name)
            }
        };
        if is_data {
            Self::Data
        } else if has_code && !is_named {
            Self::NoData
        } else {
            Self::Unknown
        }
    }

    /// Adds a volume if the mount holds data. If it does not, records why the mount is skipped.
    pub(super) fn import(self, draft: &mut Draft, mount: &Node, source: &str, target: &str) {
        match self {
            Self::Data => {
                draft.add_volume("", target);
                draft.add_note(format!("{target} is a new volume, without the files of {source}."));
            }
            Self::DatabaseFile => mount.skip(
                "a volume cannot be a single file, so this database is lost at each deployment. Move it to a directory of its own, and list that in [volumes]",
            ),
            Self::NoData => mount.skip(
                "instances can run on any machine, so bind mounts do not exist. Use the image, [files] or [volumes]",
            ),
            Self::Unknown => mount.skip(
                "bind mounts do not exist, so files written there are lost at each deployment. List a directory with data in [volumes], and put other files in the image or in [files]",
            ),
        }
    }
}

pub(super) fn has_data_name(path: &str) -> bool {
    has_word(name_of(path), DATA_WORDS)
}

fn name_of(path: &str) -> &str {
    path.trim_end_matches('/').rsplit('/').next().unwrap_or(path)
}

fn is_below(path: &str, directories: &[&str]) -> bool {
    directories.iter().any(|directory| Path::new(path).starts_with(directory))
}
