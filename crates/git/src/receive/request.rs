//! Reads the commands that precede the pack in a push. See gitprotocol-pack(5).

use temps_core::pushed_refs::{MAX_NAME_BYTES, is_hash, is_valid_name};
use temps_project::git::ObjectFormat;

use super::packets::PacketReader;
use crate::limits::{MAX_PUSH_OPTIONS, MAX_PUSHED_REF_BYTES, MAX_PUSHED_REFS, MAX_SHALLOW_COMMITS};
use crate::protocol::{ReceivedPush, RefUpdate};

#[derive(Debug, Default)]
pub(super) struct PushRequest {
    pub(super) push: ReceivedPush,
    /// The commits whose parents the client lacks.
    pub(super) shallow_commits: Vec<String>,
    pub(super) format: ObjectFormat,
    capabilities: Vec<String>,
    /// Total size of the refs' names and hashes.
    ref_bytes: usize,
}

impl PushRequest {
    /// Reads a request. Returns `None` if the client has nothing to push.
    pub(super) async fn read(reader: &mut PacketReader) -> Result<Option<Self>, String> {
        let mut request = Self::default();
        while let Some(line) = reader.read_line().await? {
            request.add_line(&line)?;
        }
        if request.references().next().is_none() {
            return Ok(None);
        }
        request.push.is_atomic = request.has_capability("atomic");
        while request.has_capability("push-options")
            && let Some(option) = reader.read_line().await?
        {
            if request.push.options.len() == MAX_PUSH_OPTIONS {
                return Err(format!("a push can have at most {MAX_PUSH_OPTIONS} options"));
            }
            request.push.options.push(option);
        }
        Ok(Some(request))
    }

    pub(super) fn has_capability(&self, name: &str) -> bool {
        self.capabilities.iter().any(|capability| capability == name)
    }

    /// Returns the names of all refs to update or delete.
    pub(super) fn references(&self) -> impl Iterator<Item = &String> {
        self.push.updates.iter().map(|update| &update.reference).chain(&self.push.deletions)
    }

    /// Parses `shallow HASH` or `OLD NEW NAME`. The client has already applied its rules to the old hash.
    fn add_line(&mut self, line: &str) -> Result<(), String> {
        let (command, capabilities) = line.split_once('\0').unwrap_or((line, ""));
        if self.capabilities.is_empty() {
            self.capabilities = capabilities.split_whitespace().map(str::to_owned).collect();
        }
        match command.split(' ').collect::<Vec<_>>()[..] {
            ["shallow", hash] if is_hash(hash) => self.shallow_commits.push(hash.to_owned()),
            [old, hash, name] if is_hash(hash) => {
                if !is_valid_name(name) {
                    return Err(format!(
                        "{name:?} is not a valid ref name of at most {MAX_NAME_BYTES} bytes"
                    ));
                }
                if old.bytes().any(|digit| digit != b'0') {
                    self.push.seen.insert(name.to_owned());
                }
                self.ref_bytes += name.len() + hash.len();
                if hash.bytes().all(|digit| digit == b'0') {
                    self.push.deletions.push(name.to_owned());
                } else {
                    self.format = ObjectFormat::of_hash(hash);
                    self.push.updates.push(RefUpdate { reference: name.to_owned(), commit: hash.to_owned() });
                }
            }
            _ => return Err("the request is not a git push".to_owned()),
        }
        if self.push.updates.len() + self.push.deletions.len() > MAX_PUSHED_REFS
            || self.ref_bytes > MAX_PUSHED_REF_BYTES
        {
            return Err(format!(
                "a push can change at most {MAX_PUSHED_REFS} refs, fewer if their names are long; push only those to deploy"
            ));
        }
        if self.shallow_commits.len() > MAX_SHALLOW_COMMITS {
            return Err(format!(
                "the clone has more than {MAX_SHALLOW_COMMITS} shallow commits; clone it again"
            ));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use futures_util::{StreamExt, stream};

    use super::{PacketReader, PushRequest};
    use crate::receive::packets::encode_lines;

    /// Reads a request that arrives one byte at a time, and returns the remaining input too.
    async fn read(input: &[u8]) -> Result<(Option<PushRequest>, Vec<u8>), String> {
        let bytes: Vec<_> = input.iter().map(|byte| Bytes::from(vec![*byte])).collect();
        let mut reader = PacketReader::new(stream::iter(bytes).boxed());
        let request = PushRequest::read(&mut reader).await?;
        Ok((request, reader.into_rest().collect::<Vec<_>>().await.concat()))
    }

    #[tokio::test]
    async fn reads_commands_and_options_and_leaves_the_pack() {
        let (zero, hash) = ("0".repeat(40), "a".repeat(40));
        let commands = encode_lines([
            format!("shallow {hash}"),
            format!("{zero} {hash} refs/heads/main\0 atomic push-options"),
            format!("{hash} {zero} refs/heads/old"),
        ]);
        let input = [commands, encode_lines(["detach".to_owned()]), b"PACK".to_vec()].concat();
        let (request, rest) = read(&input).await.unwrap();
        let request = request.unwrap();
        assert_eq!(request.references().collect::<Vec<_>>(), ["refs/heads/main", "refs/heads/old"]);
        assert!(request.push.is_atomic && request.push.options == ["detach"] && rest == b"PACK");
        assert_eq!(request.shallow_commits, [hash.as_str()]);

        assert!(read(b"0000").await.unwrap().0.is_none());
        let bad_name = encode_lines([format!("{zero} {hash} refs/heads/a..b")]);
        let bad_hash = encode_lines([format!("{zero} HEAD refs/heads/main")]);
        for input in [&b""[..], b"0001", b"GET ", b"0009abc", b"0005\xff", &bad_name, &bad_hash] {
            assert!(read(input).await.is_err(), "{input:?}");
        }
    }
}
