//! Reads a backup destination that is a directory on a remote machine, through SSH.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use temps_bucket::StoredObject;

use crate::commands::backups::Destination;
use crate::commands::nodes::servers::ssh::Ssh;

/// Size of the chunks in which a file is read. A Base64-encoded chunk must fit within
/// `ssh::MAX_OUTPUT_BYTES`, the output limit of one remote command.
const PART_BYTES: usize = 8 << 20;

pub(super) struct MountedDirectory<'a> {
    pub(super) ssh: &'a Ssh,
    pub(super) path: &'a str,
}

impl Destination for MountedDirectory<'_> {
    fn location(&self) -> String {
        self.path.to_owned()
    }

    async fn files(&self, dir: &str, start: &str) -> Result<Vec<StoredObject>, String> {
        let reply = self.ssh.run(&["list_files", self.path, dir]).await.map_err(|failure| failure.message)?;
        let files = reply.all("file").filter_map(|line| {
            let (bytes, name) = line.split_once(' ').filter(|(_, name)| name.starts_with(start))?;
            Some(StoredObject { name: name.to_owned(), bytes: bytes.parse().ok()?, modified_at: None })
        });
        Ok(files.collect())
    }

    async fn read(&self, key: &str, max_bytes: usize) -> Result<Option<Vec<u8>>, String> {
        let (path, mut content) = (format!("{}/{key}", self.path), Vec::new());
        while content.len() <= max_bytes {
            let (size, number) = (PART_BYTES.to_string(), (content.len() / PART_BYTES).to_string());
            let reply = self
                .ssh
                .run(&["read_part", &path, &size, &number])
                .await
                .map_err(|failure| failure.message)?;
            let Some(part) = reply.get("part") else { return Ok(None) };
            let part = STANDARD.decode(part).map_err(|error| error.to_string())?;
            content.extend_from_slice(&part);
            if part.len() < PART_BYTES {
                return Ok(Some(content));
            }
        }
        Err(format!("{path} is larger than {max_bytes} bytes"))
    }
}
