//! A leader task that uploads the images that each backup destination lacks. No other task writes images
//! there, so a deletion never races with an upload.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rand::seq::SliceRandom;
use temps_agent::store::{ByteStream, Fetch, Store};
use temps_control::{Duty, failure_reason, propose};
use temps_core::backoff;
use temps_core::backups::images;
use temps_core::command::{BackupCommand, Command, ImageReport};
use temps_core::model::{
    Artifact, BackupDestination, BackupTarget, ClusterState, Millis, NodeId, OffsiteImages,
};
use temps_identity::seal::Seal;
use temps_ledger::{Ledger, wall_clock};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::task::AbortOnDropHandle;
use tracing::{info, warn};

use crate::files::EncryptedFiles;
use crate::pass::Pass;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Interval between full passes, which also check the saved images and delete unused chunks.
const CHECK_INTERVAL: Duration = Duration::from_secs(24 * 60 * 60);
/// The delay of the first retry. It doubles with each failure.
const RETRY_DELAY: Duration = Duration::from_secs(10);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(10 * 60);
const PEER_TIMEOUT: Duration = Duration::from_secs(30);

/// The sources from which the leader reads images: its own store and other nodes.
#[derive(Clone)]
pub struct ImageSources {
    pub ledger: Arc<dyn Ledger>,
    pub store: Arc<Store>,
    pub peers: Arc<dyn Fetch>,
}

pub struct ImageSaver {
    sources: ImageSources,
    seal: Seal,
    /// The upload task of each destination, by destination name. The tasks are separate so that a slow
    /// destination does not delay the others.
    tasks: BTreeMap<String, (Location, AbortOnDropHandle<()>)>,
}

/// Where a destination stores its files, and the time at which that location was configured.
type Location = (BackupTarget, Option<Millis>);

struct DestinationTask {
    sources: ImageSources,
    files: EncryptedFiles,
    name: String,
    located_at: Option<Millis>,
}

impl ImageSources {
    /// Reads one file of an image from this node or another.
    pub(crate) async fn read(&self, image: &Artifact, digest: &str) -> io::Result<ByteStream> {
        if let Ok(content) = self.store.read(digest, 0).await {
            return Ok(content);
        }
        let mut nodes = holders(&self.ledger.state(), image);
        nodes.retain(|node| *node != self.ledger.node());
        nodes.shuffle(&mut rand::rng());
        timeout(PEER_TIMEOUT, self.peers.fetch(&nodes, digest, 0)).await?
    }
}

fn holders(state: &ClusterState, image: &Artifact) -> Vec<NodeId> {
    state.up_nodes().filter(|node| node.artifacts.contains(&image.digest)).map(|node| node.id).collect()
}

impl ImageSaver {
    #[must_use]
    pub fn new(sources: ImageSources, seal: Seal) -> Self {
        Self { sources, seal, tasks: BTreeMap::new() }
    }
}

impl Duty for ImageSaver {
    const NAME: &str = "the saving of images";

    fn ledger(&self) -> &dyn Ledger {
        &*self.sources.ledger
    }

    async fn tick(&mut self) -> Result<Duration, String> {
        let state = self.ledger().state();
        let location = |destination: &BackupDestination| (destination.target.clone(), destination.located_at);
        self.tasks.retain(|name, (known, _)| {
            state.backup_destinations.get(name).map(location).as_ref() == Some(known)
        });
        for (name, destination) in &state.backup_destinations {
            if self.tasks.contains_key(name) || temps_core::recovery::is_rehearsal(&state) {
                continue;
            }
            let task = DestinationTask {
                sources: self.sources.clone(),
                files: EncryptedFiles::images(&destination.target, &self.seal),
                name: name.clone(),
                located_at: destination.located_at,
            };
            self.tasks.insert(
                name.clone(),
                (location(destination), AbortOnDropHandle::new(tokio::spawn(task.run()))),
            );
        }
        Ok(POLL_INTERVAL)
    }

    fn reset(&mut self) {
        self.tasks.clear();
    }
}

impl Drop for DestinationTask {
    fn drop(&mut self) {
        self.sources.ledger.tasks().clear(&self.deletion_task());
    }
}

impl DestinationTask {
    async fn run(self) {
        let mut check_at = Instant::now();
        let mut check_request = 0;
        let mut failures: u32 = 0;
        // The log index at which the destination last had every image. The search for missing images is
        // skipped until the index changes.
        let mut complete_at = None;
        loop {
            sleep(POLL_INTERVAL).await;
            let index = Some(self.sources.ledger.state().index);
            let record = self.record();
            if std::mem::replace(&mut check_request, record.check_request) != record.check_request {
                check_at = Instant::now();
            }
            if record.saved.is_empty() {
                self.sources.ledger.tasks().clear(&self.deletion_task());
            }
            let is_check_due = !record.saved.is_empty() && Instant::now() >= check_at;
            if !is_check_due
                && record.failure.is_none()
                && (complete_at == index || self.next_missing(&BTreeSet::new()).is_none())
            {
                complete_at = index;
                continue;
            }
            let result = if is_check_due { self.check_and_upload().await } else { self.upload().await };
            let Err(error) = result else {
                failures = 0;
                check_at = if is_check_due { Instant::now() + CHECK_INTERVAL } else { check_at };
                continue;
            };
            warn!(destination = self.name, %error, "failed to save images");
            // Report only repeated failures, because a single failure can be caused by a node that restarts.
            if failures > 0 {
                let failure = Some(failure_reason(&format!("images cannot be saved: {error}")));
                let _ = self.report(ImageReport::Finished { failure }).await;
            }
            let delay = backoff::delay(RETRY_DELAY, MAX_RETRY_DELAY, failures);
            let _ = timeout(delay, self.await_cluster_backup()).await;
            failures = failures.saturating_add(1);
        }
    }

    async fn upload(&self) -> io::Result<()> {
        if self.next_missing(&BTreeSet::new()).is_some() {
            self.upload_missing(&mut self.begin_pass().await?).await?;
        }
        self.report(ImageReport::Finished { failure: None }).await
    }

    async fn check_and_upload(&self) -> io::Result<()> {
        let mut pass = self.begin_pass().await?;
        for (digest, image) in self.record().saved.iter() {
            if !pass.is_complete(&image.artifact).await? {
                warn!(destination = self.name, digest, "a saved image is incomplete");
                self.report(ImageReport::Damaged(digest.clone())).await?;
            }
        }
        // Delete unused objects even if the uploads failed, because they may have failed for lack of space.
        let result = match self.upload_missing(&mut pass).await {
            Ok(()) => self.report(ImageReport::Finished { failure: None }).await,
            failure => failure,
        };
        let deletion = self.delete_unused(&pass).await;
        let (tasks, task) = (self.sources.ledger.tasks(), self.deletion_task());
        match deletion {
            Ok(()) => tasks.clear(&task),
            // Do not report the failed deletion if the upload failed too, because the upload's failure is
            // already reported.
            Err(_) if result.is_err() => {}
            // Warn after the first failure, because the next attempt may be a day away.
            Err(error) => tasks.record_warning(&task, Some(&format!("{task} failed: {error}"))),
        }
        result
    }

    fn deletion_task(&self) -> String {
        format!("the deletion of unused images from {}", self.name)
    }

    async fn begin_pass(&self) -> io::Result<Pass> {
        self.confirm_leadership().await?;
        let begin = async {
            if !self.record().saved.is_empty() {
                self.files.check_mounted().await?;
            }
            Pass::begin(self.files.clone()).await
        };
        timeout(MAX_RETRY_DELAY, begin).await?
    }

    /// Uploads the images that the destination lacks. If one cannot be read, continues with the others.
    async fn upload_missing(&self, pass: &mut Pass) -> io::Result<()> {
        let mut tried = BTreeSet::new();
        let mut result = Ok(());
        while let Some(artifact) = self.next_missing(&tried) {
            tried.insert(artifact.digest.clone());
            match pass.upload(&artifact, &self.sources).await {
                Ok(bytes) => {
                    info!(destination = self.name, digest = artifact.digest, bytes, "image saved");
                    self.report(ImageReport::Saved(artifact)).await?;
                }
                Err(error) if error.kind() == io::ErrorKind::TimedOut => return Err(error),
                Err(error) => result = result.and(Err(error)),
            }
        }
        result
    }

    async fn delete_unused(&self, pass: &Pass) -> io::Result<()> {
        let state = self.sources.ledger.state();
        let Some(own) = self.destination(&state) else { return Ok(()) };
        // Delete nothing if a needed image is on no node and is not recorded as saved. The destination may
        // still hold the only copy, which would look unused. This happens when a destination is removed from
        // the cluster and added again, which clears its list of saved images.
        let is_at_risk = |image: &&Artifact| {
            !own.images.saved.contains_key(&image.digest) && holders(&state, image).is_empty()
        };
        if images::needed(&state, &self.name).iter().any(is_at_risk) {
            return Ok(());
        }
        // Several destinations can point to the same location, so keep the images of all of them.
        let sharing = state.backup_destinations.values().filter(|other| match (&other.target, &own.target) {
            (BackupTarget::Directory { path }, BackupTarget::Directory { path: own }) => {
                Path::new(path) == Path::new(own)
            }
            (other, own) => other.has_same_location(own),
        });
        let unused = pass.unused_objects(sharing.flat_map(|other| other.images.saved.keys()), wall_clock());
        for name in unused {
            self.confirm_leadership().await?;
            self.files.delete_object(&name).await?;
        }
        Ok(())
    }

    /// Returns the highest-priority image that is missing from the destination and available on a node.
    fn next_missing(&self, excluded: &BTreeSet<String>) -> Option<Artifact> {
        let state = self.sources.ledger.state();
        let saved = &self.destination(&state)?.images.saved;
        let is_missing = |artifact: &&Artifact| {
            !saved.contains_key(&artifact.digest)
                && !excluded.contains(&artifact.digest)
                && !holders(&state, artifact).is_empty()
        };
        images::needed(&state, &self.name).into_iter().find(is_missing).cloned()
    }

    /// Waits until the next cluster backup has been saved to the destination, for example by
    /// `temps backups run`.
    async fn await_cluster_backup(&self) {
        let last_backup = || Some(self.destination(&self.sources.ledger.state())?.last.as_ref()?.taken_at);
        let known = last_backup();
        while last_backup() == known {
            sleep(POLL_INTERVAL).await;
        }
    }

    fn destination<'a>(&self, state: &'a ClusterState) -> Option<&'a BackupDestination> {
        state
            .backup_destinations
            .get(&self.name)
            .filter(|destination| destination.located_at == self.located_at)
    }

    fn record(&self) -> OffsiteImages {
        self.destination(&self.sources.ledger.state()).map(|d| d.images.clone()).unwrap_or_default()
    }

    async fn confirm_leadership(&self) -> io::Result<()> {
        let ledger = &self.sources.ledger;
        ledger.barrier().await.map_err(io::Error::other)?;
        let is_leader = ledger.leadership().borrow().leader == Some(ledger.node());
        if is_leader { Ok(()) } else { Err(io::Error::other("another node has become the leader")) }
    }

    async fn report(&self, report: ImageReport) -> io::Result<()> {
        let name = self.name.clone();
        let located_at = self.located_at;
        let command = Command::Backups(BackupCommand::Images { name, located_at, report });
        propose(&*self.sources.ledger, command).await.map(drop).map_err(io::Error::other)
    }
}
