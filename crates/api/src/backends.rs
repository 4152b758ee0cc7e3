//! Traits through which the API uses the rest of the node.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::pin::Pin;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::stream::BoxStream;
use temps_core::command::NewLogin;
use temps_core::history::{NodeSeries, Point, Span, Usage};
use temps_core::model::{DeploymentId, EnvironmentId, InstanceId, Millis, NodeId, Redacted, Traffic};
use temps_logs::requests::PathRow;
use temps_logs::{Page, Query};
use temps_wire::proto::{CommandInput, CommandOutput, EngineWarning, InstanceLogLine, StartCommand};
use tokio::io::AsyncRead;

/// Manages Raft membership.
#[async_trait]
pub trait Membership: Send + Sync + 'static {
    /// Adds a node whose gRPC endpoint will be `control`. Idempotent. The node is not listening yet, because
    /// it starts only once it has its certificate, which it receives after this call.
    ///
    /// # Errors
    /// A message explaining why the node could not be added.
    async fn add_member(&self, node: NodeId, control: String) -> Result<(), String>;

    /// Ensures that `node` is not the leader.
    ///
    /// # Errors
    /// A message explaining why the node is still the leader.
    async fn yield_leadership(&self, node: NodeId) -> Result<(), String>;

    /// Removes a node from the Raft membership after it was removed from the cluster state. Idempotent.
    ///
    /// # Errors
    /// A message explaining why the node is still a member. The leader retries the removal.
    async fn remove_member(&self, node: NodeId) -> Result<(), String>;
}

/// A stored artifact, opened for reading at an offset.
pub struct StoredArtifact {
    /// The size of the whole artifact in bytes.
    pub bytes: u64,
    /// The content from the offset onward.
    pub content: Pin<Box<dyn AsyncRead + Send>>,
}

/// This node's artifact store. Digests are always 64 lower-case hexadecimal digits.
#[async_trait]
pub trait Artifacts: Send + Sync + 'static {
    /// Returns whether the artifact is fully stored.
    async fn has(&self, digest: &str) -> bool;

    /// Opens the artifact for reading at `offset`.
    ///
    /// # Errors
    /// `NotFound` if the artifact is not stored; `InvalidInput` if `offset` is past its end.
    async fn open(&self, digest: &str, offset: u64) -> io::Result<StoredArtifact>;

    /// Opens a bundle's file with blocking I/O.
    ///
    /// # Errors
    /// `NotFound` if the bundle is not stored.
    fn open_file(&self, digest: &str) -> io::Result<std::fs::File>;

    /// Creates an anonymous temporary file on the store's disk.
    ///
    /// # Errors
    /// `StorageFull` if the disk has no space for `bytes`.
    fn scratch_file(&self, bytes: u64) -> io::Result<std::fs::File>;

    /// Stores the artifact completely and durably before returning. If the size or digest does not match,
    /// `content` ends with an error, and no partial data may remain.
    ///
    /// # Errors
    /// Any error from `content` or from the disk.
    async fn store(
        &self,
        digest: &str,
        bytes: u64,
        content: BoxStream<'static, io::Result<Bytes>>,
    ) -> io::Result<()>;
}

/// Reads the logs of the instances on this node.
#[async_trait]
pub trait LogSource: Send + Sync + 'static {
    /// Streams the last `tail` lines of each instance, oldest first. With `follow`, continues until the
    /// instance has exited and its log is fully read. Instances without a log yield nothing.
    fn lines(
        &self,
        instances: Vec<InstanceId>,
        follow: bool,
        tail: u32,
    ) -> BoxStream<'static, InstanceLogLine>;

    /// Searches this node's archive. Dropping the future stops the search.
    async fn search(&self, query: Query) -> io::Result<Page>;

    /// Returns the requests that this node's edge has accepted for an environment, by path and release.
    async fn count_paths(
        &self,
        environment: EnvironmentId,
        period: Range<Millis>,
    ) -> io::Result<Vec<PathRow>>;
}

/// Runs one-off user commands on this node.
pub trait Commands: Send + Sync + 'static {
    /// Runs a command, either alongside an instance on this node or standalone, and streams its output until
    /// it exits. Dropping the stream stops the command. The end of `input` closes the command's stdin. If the
    /// command cannot run, the stream yields an error.
    fn run(
        &self,
        start: StartCommand,
        input: BoxStream<'static, CommandInput>,
    ) -> BoxStream<'static, Result<CommandOutput, String>>;
}

/// An authorized git push to this node.
#[derive(Clone, Debug)]
pub struct Push {
    /// The project to deploy.
    pub project: String,
    /// Directory of `temps.toml`, relative to the repository root; empty for the root itself.
    pub directory: String,
    /// Name of the token or user that pushes.
    pub sender: String,
    /// Token for requesting the deployment. Valid only on this node and for the duration of the push.
    pub token: Redacted,
    pub stage: PushStage,
}

/// The phase of the git push protocol that a request handles.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PushStage {
    /// The full exchange, over one connection.
    Full,
    /// The ref advertisement that precedes a push over HTTP.
    Advertisement,
    /// The HTTP push request and its response.
    Request,
}

/// The git repositories on this node that users push to.
pub trait Repositories: Send + Sync + 'static {
    /// Runs the receiving side of a push and deploys the pushed commit. Dropping the output stream stops the
    /// push but not the deployment. If the push cannot be received, the stream yields an error.
    fn receive(
        &self,
        push: Push,
        input: BoxStream<'static, Bytes>,
    ) -> BoxStream<'static, Result<CommandOutput, String>>;
}

/// Resource usage over time for each instance.
pub type UsageByInstance = BTreeMap<InstanceId, Vec<Point<Usage>>>;

/// The metrics history recorded on this node.
#[async_trait]
pub trait MetricsHistory: Send + Sync + 'static {
    /// Returns the time series that this node recorded for an environment; see [`temps_core::history`].
    async fn series(&self, environment: EnvironmentId, span: Span) -> NodeSeries;

    /// Returns per-minute request counts for every environment that had traffic between `from` and `to`,
    /// which are whole minutes in Unix seconds. The data may be a few seconds old.
    async fn traffic(&self, from: u64, to: u64) -> BTreeMap<EnvironmentId, Vec<Point<Traffic>>>;

    /// Returns the resource usage of an environment's instances on this node. The usage of the machine itself
    /// is stored as instance 0 of environment 0.
    async fn usage(&self, environment: EnvironmentId, span: Span) -> UsageByInstance;
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ResolvedImage {
    /// The Docker image ID: `sha256:` and 64 hexadecimal digits.
    pub id: String,
    /// Whether a registry or the operator has named the image. `None` if the node's version is too old to
    /// report this.
    pub has_external_name: Option<bool>,
    /// A warning for the user, for example that the registry did not respond.
    pub warning: Option<String>,
}

/// Error from resolving an image name on this node. The messages are user-facing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FindImageError {
    /// The image is not on this node. If a pull was attempted, the registry does not have it either.
    NotFound(String),
    /// This node has no container runtime.
    NoContainers,
    /// The container engine is not responding.
    Unavailable(String),
}

#[async_trait]
pub trait EngineCheck: Send + Sync + 'static {
    /// Returns warnings about this node's container engine, or `None` if the engine does not respond.
    async fn warnings(&self) -> Option<Vec<EngineWarning>>;
}

#[async_trait]
pub trait Images: Send + Sync + 'static {
    /// Resolves an image name on this node. With `pull`, pulls the image from its registry first.
    ///
    /// # Errors
    /// See [`FindImageError`].
    async fn find(&self, reference: &str, pull: bool) -> Result<ResolvedImage, FindImageError>;

    /// Tries to log in to a registry.
    async fn check_login(&self, host: &str, login: &NewLogin) -> LoginCheck;
}

/// What a registry says about credentials. The messages are user-facing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LoginCheck {
    Accepted,
    Refused(String),
    /// The registry could not be asked.
    Unknown(String),
}

#[async_trait]
pub trait Volumes: Send + Sync + 'static {
    /// Returns the names of an environment's volumes, or `None` if they cannot be listed right now.
    async fn list(&self, environment: EnvironmentId) -> Option<Vec<String>>;
}

pub trait BuildLogs: Send + Sync + 'static {
    /// Streams the last `tail` lines of a build log, or all lines if `tail` is 0. With `follow`, continues
    /// until the build finishes. `instance` is 0 in every line. Returns `None` if this node does not have the
    /// log (yet).
    fn lines(
        &self,
        deployment: DeploymentId,
        follow: bool,
        tail: u32,
    ) -> Option<BoxStream<'static, InstanceLogLine>>;
}
