//! Runs restic in a container that mounts an environment's volumes, and reads its output.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use jiff::Timestamp;
use serde_json::Value;
use temps_agent::runtime::docker::{Tool, ToolOptions, ToolOutput};
use temps_core::model::Snapshot;
use temps_core::volumes;

use crate::location::{self, Location};
use crate::relay::{Relay, SOCKET_NAME, Upstream};
use crate::stages::Stage;
use crate::{Result, engine_error, image};

/// The directory that contains the volumes, in the container and in snapshots.
pub(crate) const VOLUMES_DIR: &str = "/volumes";
/// Has the socket of the relay, or the root certificates for a bucket.
const SHARED_DIR: &str = "/run/temps";
const ROOTS_FILE: &str = "roots.pem";
/// Go lets the heap grow by this percentage between collections; its default is 100.
const GC_PERCENT: u32 = 20;
/// The tag of a snapshot that was read back.
pub(crate) const VERIFIED_TAG: &str = "verified";
/// restic's tag for a copy of a damaged snapshot, which lacks the damaged content.
pub(crate) const REPAIRED_TAG: &str = "repaired";
const NO_REPOSITORY_CODE: i64 = 10;
/// restic would try to reach a repository for 15 minutes.
const OPEN_TIMEOUT: Duration = Duration::from_secs(30);
const MAX_MESSAGE_CHARS: usize = 400;
const ID_DIGITS: usize = 8;

pub(crate) struct Restic {
    tool: Tool,
    relay: Option<Relay>,
    variables: Vec<String>,
    /// The engine's names of the mounted volumes, by their keys in `[volumes]`.
    volumes: BTreeMap<String, String>,
    place: String,
    /// The snapshot with which this container has filled its volumes.
    pub(crate) loaded: Option<Snapshot>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Access {
    Read,
    Write,
}

/// A snapshot as restic lists it.
#[derive(Clone, Debug)]
pub(crate) struct Listed {
    pub(crate) snapshot: Snapshot,
    pub(crate) tags: Vec<String>,
    /// The ID of the snapshot of which this is a modified copy.
    pub(crate) original: String,
}

impl Listed {
    pub(crate) fn has_tag(&self, tag: &str) -> bool {
        self.tags.iter().any(|other| other == tag)
    }

    pub(crate) fn is_backup(&self) -> bool {
        self.has_tag(VERIFIED_TAG) && !self.has_tag(REPAIRED_TAG)
    }
}

impl Restic {
    pub(crate) async fn start(
        stage: &Stage<'_>,
        volumes: BTreeMap<String, String>,
        access: Access,
    ) -> Result<Self> {
        let Stage { node, engine, state, set, task } = *stage;
        let image = image::ensure(stage).await?;
        let own = (node.ledger.node(), &*node.data_dir, engine.runtime.cluster());
        let (shared_dir, place) =
            (node.data_dir.join("restic").join(set.id.to_string()), volumes::place_name(state, &task.place));
        let dir_error = |error| format!("cannot prepare {}: {error}", shared_dir.display());
        DirBuilder::new().recursive(true).mode(0o700).create(&shared_dir).map_err(dir_error)?;
        let start_relay = |upstream| {
            let relay = Relay::start(&shared_dir, upstream, place.clone());
            let variable = format!("RESTIC_REPOSITORY=rest:http+unix://{SHARED_DIR}/{SOCKET_NAME}:/");
            relay.map(|relay| (Some(relay), vec![variable])).map_err(dir_error)
        };
        let (relay, mut variables) = match location::locate(state, set, task, own).await? {
            Location::Bucket(mut variables) => {
                let path = shared_dir.join(ROOTS_FILE);
                let task = tokio::task::spawn_blocking(move || fs::write(path, root_certificates()));
                task.await.map_err(io::Error::other).flatten().map_err(dir_error)?;
                // Go trusts them in addition to the image's directory of certificates.
                variables.push(format!("SSL_CERT_FILE={SHARED_DIR}/{ROOTS_FILE}"));
                (None, variables)
            }
            Location::Directory(dir) => start_relay(Upstream::Directory(dir))?,
            Location::Peer { node: peer, address } => start_relay(Upstream::Peer {
                channel: node.peers.volume_channel(peer, &address),
                environment: set.id,
                task: task.id,
            })?,
        };
        variables.extend([
            format!("RESTIC_PASSWORD={}", node.seal.volume_password()),
            "RESTIC_CACHE_DIR=/tmp/cache".to_owned(),
            format!("GOGC={GC_PERCENT}"),
        ]);
        let options = ToolOptions {
            environment: set.id,
            image: &image,
            volumes: volumes
                .iter()
                .map(|(name, source)| (format!("{VOLUMES_DIR}/{name}"), source.clone()))
                .collect(),
            may_write: access == Access::Write,
            shared_dir: (&shared_dir, SHARED_DIR),
            has_network: relay.is_none(),
        };
        let tool = engine.runtime.start_tool(options).await.map_err(engine_error)?;
        Ok(Self { tool, relay, variables, volumes, place, loaded: None })
    }

    pub(crate) fn volumes(&self) -> &BTreeMap<String, String> {
        &self.volumes
    }

    /// Returns whether the repository exists.
    pub(crate) async fn open(&self) -> Result<bool> {
        let mut output = ToolOutput::default();
        let arguments = ["restic", "cat", "config", "--no-lock"];
        match tokio::time::timeout(OPEN_TIMEOUT, self.execute(&arguments, &mut output, |_| ())).await {
            Ok(result) => result?,
            Err(_) if output.errors.is_empty() => output.errors = b"it does not respond".into(),
            Err(_) => {}
        }
        match output.code {
            Some(0) => Ok(true),
            Some(NO_REPOSITORY_CODE) => Ok(false),
            _ if self.relay.is_some() => {
                Err(format!("cannot open the repository in {}: {}", self.place, last_error(&output)))
            }
            _ => Err(format!(
                "cannot open the repository in {}: {}. The bucket must be reachable, and its key must be allowed to read, list, write and delete",
                self.place,
                last_error(&output)
            )),
        }
    }

    /// Opens or creates the repository. The cluster allows one task at a time, so any lock is left from a failed one.
    pub(crate) async fn open_for_writing(&self) -> Result {
        let arguments: &[&str] = if self.open().await? { &["unlock", "--remove-all"] } else { &["init"] };
        self.run(&format!("cannot write to {}", self.place), arguments).await
    }

    /// Runs restic. If it fails, the message begins with `problem`.
    pub(crate) async fn run(&self, problem: &str, arguments: &[&str]) -> Result {
        self.read(problem, arguments, |_| ()).await
    }

    /// Like [`Restic::run`], and passes on each line of output that is JSON.
    pub(crate) async fn read(
        &self,
        problem: &str,
        arguments: &[&str],
        mut on_value: impl FnMut(Value),
    ) -> Result {
        let on_line = |line: &[u8]| serde_json::from_slice(line).into_iter().for_each(&mut on_value);
        // `diff` would leave out the changes.
        let verbosity = if arguments.first() == Some(&"diff") { "--verbose=0" } else { "--quiet" };
        self.check(problem, &[&["restic", "--json", verbosity], arguments].concat(), on_line).await
    }

    /// Returns all snapshots, newest first.
    pub(crate) async fn snapshots(&self) -> Result<Vec<Listed>> {
        let mut snapshots = Vec::new();
        let on_value =
            |list: Value| snapshots.extend(list.as_array().into_iter().flatten().filter_map(parse_snapshot));
        self.read("cannot list the backups", &["snapshots", "--no-lock"], on_value).await?;
        snapshots.sort_by_key(|listed: &Listed| std::cmp::Reverse(listed.snapshot.taken_at));
        Ok(snapshots)
    }

    /// Writes the volumes to the disk, so that they survive a power loss.
    pub(crate) async fn sync(&self) -> Result {
        let paths: Vec<_> = self.paths().collect();
        let arguments: Vec<_> = ["sync", "-f"].into_iter().chain(paths.iter().map(String::as_str)).collect();
        self.check("cannot write the volumes to the disk", &arguments, |_| ()).await
    }

    pub(crate) async fn remove(&self, paths: &[String]) -> Result {
        let arguments: Vec<_> =
            ["rm", "-rf", "--"].into_iter().chain(paths.iter().map(String::as_str)).collect();
        self.check("cannot replace a directory", &arguments, |_| ()).await
    }

    pub(crate) fn paths(&self) -> impl Iterator<Item = String> {
        self.volumes.keys().map(|name| format!("{VOLUMES_DIR}/{name}"))
    }

    async fn check(&self, problem: &str, argv: &[&str], on_line: impl FnMut(&[u8])) -> Result {
        let mut output = ToolOutput::default();
        self.execute(argv, &mut output, on_line).await?;
        if output.code == Some(0) { Ok(()) } else { Err(format!("{problem}: {}", last_error(&output))) }
    }

    async fn execute(&self, argv: &[&str], output: &mut ToolOutput, on_line: impl FnMut(&[u8])) -> Result {
        let command = (argv.iter().map(|&argument| argument.to_owned()).collect(), self.variables.clone());
        let run = self.tool.run(command, output, on_line);
        let Some(relay) = &self.relay else { return run.await.map_err(engine_error) };
        tokio::select! {
            biased;
            reason = relay.failure() => Err(reason),
            result = run => result.map_err(engine_error),
        }
    }
}

/// Returns the certificates that this machine trusts, in PEM, so that a container accepts every bucket that the server does.
#[must_use]
pub fn root_certificates() -> String {
    let to_pem = |der: &[u8]| {
        format!("-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n", BASE64_STANDARD.encode(der))
    };
    rustls_native_certs::load_native_certs().certs.iter().map(|der| to_pem(der)).collect()
}

pub(crate) fn short_id(value: &Value) -> Option<String> {
    Some(value.as_str()?.get(..ID_DIGITS)?.to_owned())
}

pub(crate) fn parse_time(value: &Value) -> Option<u64> {
    u64::try_from(value.as_str()?.parse::<Timestamp>().ok()?.as_millisecond()).ok()
}

fn parse_snapshot(value: &Value) -> Option<Listed> {
    let strings = |key| value[key].as_array().into_iter().flatten().filter_map(Value::as_str);
    let volume_name = |path: &str| {
        let name = path.strip_prefix(VOLUMES_DIR)?.strip_prefix('/')?;
        name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-').then(|| name.to_owned())
    };
    let snapshot = Snapshot {
        id: short_id(&value["id"])?,
        taken_at: parse_time(&value["time"])?,
        bytes: value["summary"]["total_bytes_processed"].as_u64().unwrap_or_default(),
        volumes: strings("paths").map(volume_name).collect::<Option<_>>()?,
    };
    let (tags, original) =
        (strings("tags").map(str::to_owned).collect(), short_id(&value["original"]).unwrap_or_default());
    Some(Listed { snapshot, tags, original })
}

/// Returns the most telling message of a failed command: the last about a file, or else the last of all.
fn last_error(output: &ToolOutput) -> String {
    let errors = String::from_utf8_lossy(&output.errors);
    let lines = || errors.lines().rev().filter(|line| !line.trim().is_empty());
    let field = |line: &str, pointer| {
        Some(serde_json::from_str::<Value>(line).ok()?.pointer(pointer)?.as_str()?.to_owned())
    };
    let message = lines()
        .find_map(|line| field(line, "/error/message"))
        .or_else(|| lines().find_map(|line| field(line, "/message")))
        .or_else(|| lines().find(|line| line.starts_with("Fatal: ")).or(lines().next()).map(str::to_owned))
        .unwrap_or_else(|| "the command was killed".to_owned());
    let words: Vec<_> = message.trim_start_matches("Fatal: ").split_whitespace().collect();
    words.join(" ").chars().filter(|c| !c.is_control()).take(MAX_MESSAGE_CHARS).collect()
}
