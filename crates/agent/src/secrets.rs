//! The one place through which an instance's output passes before it is shown, searched or replicated.
//!
//! A runtime returns output as the application wrote it, and this module masks the instance's secrets in it.
//! The cluster state forgets a secret that is retired, but the log still has it. Each instance's secrets are
//! therefore stored on its node, encrypted, for as long as its log can be read.

mod released;
mod values;

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use futures_util::stream::{self, BoxStream, StreamExt};
use temps_core::model::{ClusterState, EnvironmentId, Exit, InstanceId, Redacted};
use temps_core::nodes::assignment::InstanceTask;
use temps_identity::seal::Seal;
use temps_ledger::Ledger;

use crate::logs::{LogLine, Start, Until, masked_lines, masked_tail};
use crate::mask::SecretMask;
use crate::runtime::{ListedInstance, RunState, Runtime, parse_instance_id};
use crate::{AgentOptions, files};

/// The cipher's associated data, which must never change.
const PURPOSE: &str = "the secrets of an instance";

/// The secrets of this node's instances.
#[derive(Clone)]
pub(crate) struct InstanceSecrets {
    dir: PathBuf,
    seal: Seal,
    ledger: Arc<dyn Ledger>,
    runtime: Arc<dyn Runtime>,
}

impl InstanceSecrets {
    pub(crate) fn new(options: &AgentOptions) -> Self {
        Self {
            dir: options.data_dir.join("masks"),
            seal: options.seal.clone(),
            ledger: Arc::clone(&options.ledger),
            runtime: Arc::clone(&options.runtime),
        }
    }

    /// Stores the secrets of an instance that is about to start, beside those of earlier attempts.
    pub(crate) fn record(&self, task: &InstanceTask) {
        let id = task.instance.id;
        let mut secrets = self.stored(id).unwrap_or_default();
        for secret in values::given_to(&self.ledger.state(), &task.instance, [&task.variables, &task.files]) {
            if !secrets.contains(&secret) {
                secrets.push(secret);
            }
        }
        // A full disk must not keep the instance from starting. Its release has the same secrets for now.
        if let Err(error) = self.store(id, &secrets) {
            tracing::warn!(instance = %id, %error, "failed to store which values to mask in the log");
        }
    }

    /// Stores the secrets of a running instance, unless the server that started it has done so.
    pub(crate) fn record_if_missing(&self, task: &InstanceTask) {
        if self.stored(task.instance.id).is_none() {
            self.record(task);
        }
    }

    /// Returns the secrets that the instance was started with, and those that its environment and its stored
    /// releases have now. Returns `None` for an unknown instance, whose output must not be shown.
    pub(crate) fn values(&self, id: InstanceId) -> Option<Vec<Vec<u8>>> {
        let state = self.ledger.state();
        let instance = state.instances.get(&id);
        let mut secrets = self.stored(id).or_else(|| Some(values::of_release(&state, instance?)))?;
        secrets
            .extend(instance.into_iter().flat_map(|instance| of_environment(&state, instance.environment)));
        Some(secrets.iter().map(Redacted::file_content).collect())
    }

    /// Returns the secrets that an environment and its stored releases have now.
    pub(crate) fn of_environment(&self, id: EnvironmentId) -> Vec<Vec<u8>> {
        of_environment(&self.ledger.state(), id).iter().map(Redacted::file_content).collect()
    }

    /// Returns the mask for [`Self::values`].
    pub(crate) async fn mask(&self, id: InstanceId) -> Option<SecretMask> {
        let this = self.clone();
        tokio::task::spawn_blocking(move || this.values(id).map(SecretMask::new)).await.ok()?
    }

    /// Like [`Runtime::logs_from`], with secrets masked.
    pub(crate) fn logs(
        &self,
        id: InstanceId,
        start: Start,
        until: Until,
    ) -> BoxStream<'static, io::Result<LogLine>> {
        let this = self.clone();
        let lines = async move {
            match this.mask(id).await {
                Some(mask) => masked_lines(this.runtime.logs_from(id, start, until), mask),
                None => stream::empty().boxed(),
            }
        };
        stream::once(lines).flatten().boxed()
    }

    /// Like [`Runtime::wait`], with the last lines masked and truncated.
    pub(crate) async fn wait(&self, id: InstanceId) -> Exit {
        let mut exit = self.runtime.wait(id).await;
        self.mask_exit(id, &mut exit).await;
        exit
    }

    /// Like [`Runtime::list`], with the last lines of exited instances masked and truncated.
    pub(crate) async fn list(&self) -> io::Result<Vec<ListedInstance>> {
        let mut instances = self.runtime.list().await?;
        for listed in &mut instances {
            if let RunState::Exited(exit) = &mut listed.state {
                self.mask_exit(listed.instance, exit).await;
            }
        }
        Ok(instances)
    }

    /// Deletes the secrets of exited instances whose logs cannot be read any more. The state must be current.
    pub(crate) async fn evict(&self) -> io::Result<()> {
        files::create_private_dir(&self.dir)?;
        for entry in std::fs::read_dir(&self.dir)? {
            let Some(id) = entry?.file_name().to_str().and_then(parse_instance_id) else { continue };
            let is_needed = match self.ledger.state().instances.get(&id).map(|i| i.occupies_node()) {
                Some(true) => true,
                Some(false) => self.runtime.logs(id, 1, Until::Now).next().await.is_some(),
                None => false,
            };
            if !is_needed {
                std::fs::remove_file(self.path(id))?;
            }
        }
        Ok(())
    }

    async fn mask_exit(&self, id: InstanceId, exit: &mut Exit) {
        let lines = std::mem::take(&mut exit.log_tail);
        if !lines.is_empty()
            && let Some(mask) = self.mask(id).await
        {
            exit.log_tail = masked_tail(lines, &mask);
        }
    }

    fn path(&self, id: InstanceId) -> PathBuf {
        self.dir.join(id.to_string())
    }

    /// Writes an empty file if there are no secrets, because that needs no sync.
    fn store(&self, id: InstanceId, secrets: &[Redacted]) -> io::Result<()> {
        let sealed = match secrets {
            [] => Some(Vec::new()),
            _ => self.seal.seal_bytes(PURPOSE, serde_json::to_vec(secrets)?),
        };
        files::create_private_dir(&self.dir)?;
        files::write(&self.path(id), &sealed.ok_or_else(|| io::Error::other("no random numbers"))?)
    }

    fn stored(&self, id: InstanceId) -> Option<Vec<Redacted>> {
        match std::fs::read(self.path(id)).ok()? {
            sealed if sealed.is_empty() => Some(Vec::new()),
            sealed => serde_json::from_slice(&self.seal.open_bytes(PURPOSE, sealed)?).ok(),
        }
    }
}

fn of_environment(state: &ClusterState, id: EnvironmentId) -> Vec<Redacted> {
    [values::current(state, id), released::secrets(state, id)].concat()
}
