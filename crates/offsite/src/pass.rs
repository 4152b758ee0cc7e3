//! One synchronization pass over a destination: finds damaged images, uploads missing chunks, and deletes
//! unused chunks.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use futures_util::{StreamExt, TryStreamExt, stream};
use temps_agent::store::list_chunks;
use temps_core::backups::images::RETENTION;
use temps_core::model::{Artifact, ArtifactKind, Millis};

use crate::files::{EncryptedFiles, collect, is_lost, stream_of};
use crate::saver::ImageSources;

/// Maximum number of concurrent uploads. Each takes up to 3 MiB of memory.
const MAX_UPLOADS: usize = 4;

pub(crate) struct Pass {
    files: EncryptedFiles,
    /// The modification time of each object in the destination, by object name. The time is `None` for
    /// objects that this pass has uploaded.
    objects: BTreeMap<Arc<str>, Option<Millis>>,
    /// The names of each image's objects, by image digest. Lists only images that this pass has found
    /// complete.
    images: BTreeMap<String, Vec<Arc<str>>>,
}

impl Pass {
    pub(crate) async fn begin(files: EncryptedFiles) -> io::Result<Self> {
        let objects =
            files.list_objects().await?.into_iter().map(|object| (object.name.into(), object.modified_at));
        Ok(Self { objects: objects.collect(), files, images: BTreeMap::new() })
    }

    /// Returns whether the destination has the whole image: its manifest, and every chunk that the manifest
    /// names.
    pub(crate) async fn is_complete(&mut self, artifact: &Artifact) -> io::Result<bool> {
        let mut files = vec![(artifact.digest.clone(), artifact.bytes)];
        if artifact.kind != ArtifactKind::Bundle {
            match collect(self.files.read(&artifact.digest, 0)).await {
                Err(error) if is_lost(&error) => return Ok(false),
                manifest => files.extend(list_chunks(&manifest?)?),
            }
        }
        let names = files.iter().flat_map(|(digest, bytes)| self.files.object_names(digest, *bytes));
        let listed = names.map(|name| self.objects.get_key_value(&*name).map(|(name, _)| Arc::clone(name)));
        let Some(listed) = listed.collect() else { return Ok(false) };
        self.images.insert(artifact.digest.clone(), listed);
        Ok(true)
    }

    /// Uploads the chunks that the destination lacks, and then the manifest. Returns the number of uploaded bytes.
    pub(crate) async fn upload(&mut self, artifact: &Artifact, sources: &ImageSources) -> io::Result<u64> {
        let files = &self.files;
        let mut content = sources.read(artifact, &artifact.digest).await?;
        let mut sent = Vec::new();
        if artifact.kind != ArtifactKind::Bundle {
            let manifest = collect(content).await?;
            sent = list_chunks(&manifest)?;
            sent.retain(|(digest, bytes)| {
                files.object_names(digest, *bytes).any(|name| !self.objects.contains_key(&*name))
            });
            content = stream_of(manifest);
        }
        let upload_chunk = |(digest, _): (String, u64)| async move {
            files.write(&digest, sources.read(artifact, &digest).await?, Some(&digest)).await.map(drop)
        };
        stream::iter(sent.clone()).map(Ok).try_for_each_concurrent(MAX_UPLOADS, upload_chunk).await?;
        files.write(&artifact.digest, content, Some(&artifact.digest)).await?;
        sent.push((artifact.digest.clone(), artifact.bytes));
        let names = sent.iter().flat_map(|(digest, bytes)| files.object_names(digest, *bytes));
        self.objects.extend(names.map(|name| (name.into(), None)));
        if !self.is_complete(artifact).await? {
            return Err(io::Error::other("an image cannot be read back"));
        }
        Ok(sent.iter().map(|(_, bytes)| bytes).sum())
    }

    /// Returns the objects that no `kept` image uses and that are older than `RETENTION`. A newer object may
    /// belong to an interrupted upload, or to a backup taken after the one that this cluster was recovered
    /// from. Returns nothing unless this pass has found every `kept` image complete.
    pub(crate) fn unused_objects<'a>(
        &self,
        kept: impl Iterator<Item = &'a String>,
        wall_now: Millis,
    ) -> Vec<Arc<str>> {
        let Some(images) = kept.map(|digest| self.images.get(digest)).collect::<Option<Vec<_>>>() else {
            return Vec::new();
        };
        let used: BTreeSet<_> = images.into_iter().flatten().collect();
        let is_old =
            |time: &Option<Millis>| time.is_some_and(|time| wall_now >= time.saturating_add(RETENTION));
        let unused = self.objects.iter().filter(|(name, time)| is_old(time) && !used.contains(name));
        unused.map(|(name, _)| Arc::clone(name)).collect()
    }
}
