//! Runs restic in a container that mounts an environment's volumes, and reads its output.

use std::collections::BTreeMap;
use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::time::{Duration, Instant};

use jiff::Timestamp;
use serde_json::Value;
use temps_agent::runtime::docker::{Tool, ToolOptions, ToolOutput};
use temps_core::model::{Snapshot, TaskKind};
use temps_core::volumes;
use tracing::debug;

use crate::keys::{StoredKeys, TemporaryKey};
use crate::passes::Loaded;
use crate::relay::{Relay, SOCKET_NAME};
use crate::stages::Stage;
use crate::{Result, engine_error, image, jail, location};

/// The parent directory of the volumes, both as restic sees it and in the paths of snapshots.
pub(crate) const VOLUMES_DIR: &str = "/volumes";
/// Go lets the heap grow by this percentage between collections; its default is 100.
const GC_PERCENT: u32 = 20;
/// The tag of a snapshot that was read back.
pub(crate) const VERIFIED_TAG: &str = "verified";
/// restic's tag for a copy of a damaged snapshot, which lacks the damaged content.
pub(crate) const REPAIRED_TAG: &str = "repaired";
const NO_REPOSITORY_CODE: i64 = 10;
/// restic would try to reach a repository for 15 minutes.
const OPEN_TIMEOUT: Duration = Duration::from_secs(30);
/// Makes restic wait 15 minutes before it considers a request stuck. The timeout is long because restic sees
/// no progress while the relay uploads a file to a bucket. It is enough for an uplink of 1 Mbit/s.
const REQUEST_TIMEOUT: &str = "--stuck-request-timeout=15m";
const MAX_MESSAGE_CHARS: usize = 400;
const ID_DIGITS: usize = 8;

/// Arguments and environment variables.
type Command = (Vec<String>, Vec<String>);

pub(crate) struct Restic {
    tool: Tool,
    relay: Relay,
    password: String,
    /// The jail's path in the container. It is empty without a jail.
    root: &'static str,
    /// The directory with restic's own files, relative to `root`.
    own_dir: String,
    /// The command line that runs restic in the jail. `None` if no jail is used.
    jailed_program: Option<Vec<String>>,
    /// The mounted volumes: maps each volume's name in `[volumes]` to its name in the container engine.
    volumes: BTreeMap<String, String>,
    place: String,
    /// What this container has filled its volumes with.
    pub(crate) loaded: Option<Loaded>,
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
        let shared_dir = node.data_dir.join("restic").join(set.id.to_string());
        let place = volumes::place_name(state, &task.place);
        let dir_error = |error| format!("cannot prepare {}: {error}", shared_dir.display());
        DirBuilder::new().recursive(true).mode(0o700).create(&shared_dir).map_err(dir_error)?;
        let location = location::locate(stage).await?;
        let key = TemporaryKey::new(StoredKeys::new(node, location.clone()));
        let password = key.password.clone();
        // Remove any earlier restic container first, so that a command still running in it cannot reach the
        // new relay. The new relay may be in a different mode than that command relies on.
        engine.runtime.remove_tool(set.id).await.map_err(engine_error)?;
        let relay = Relay::start(&shared_dir, location, key, place.clone()).map_err(dir_error)?;
        // A restore needs no jail: no application has mounted its new volumes, so none can add a symbolic link.
        let has_jail = task.kind != TaskKind::Restore && !volumes.is_empty();
        let root = if has_jail { jail::ROOT } else { "" };
        let own_dir = jail::random_dir();
        let options = ToolOptions {
            environment: set.id,
            image: &image,
            volumes: volumes
                .iter()
                .map(|(name, source)| (format!("{root}{VOLUMES_DIR}/{name}"), source.clone()))
                .collect(),
            may_write: access == Access::Write,
            shared_dir: (&shared_dir, &format!("{root}{own_dir}/relay")),
        };
        let tool = engine.runtime.start_tool(options).await.map_err(engine_error)?;
        let mut restic =
            Self { tool, relay, password, root, own_dir, jailed_program: None, volumes, place, loaded: None };
        if has_jail {
            restic.jailed_program = Some(restic.set_up_jail().await?);
        }
        Ok(restic)
    }

    async fn set_up_jail(&self) -> Result<Vec<String>> {
        let mut words = Vec::new();
        let on_line = |line: &[u8]| words.push(String::from_utf8_lossy(line).trim_end().to_owned());
        let problem = "cannot confine restic to the volumes, which needs `sh`, `cp`, `chroot` and restic's loader and libraries in its image";
        self.check(problem, self.command(&jail::setup_command(&self.own_dir)), on_line).await?;
        Ok(words)
    }

    pub(crate) fn relay(&self) -> &Relay {
        &self.relay
    }

    pub(crate) fn volumes(&self) -> &BTreeMap<String, String> {
        &self.volumes
    }

    /// Returns whether the repository exists.
    pub(crate) async fn open(&self) -> Result<bool> {
        let mut output = ToolOutput::default();
        let command = self.command(&["restic", "cat", "config", "--no-lock"]);
        match tokio::time::timeout(OPEN_TIMEOUT, self.execute(command, &mut output, |_| ())).await {
            Ok(result) => result?,
            Err(_) if output.errors.is_empty() => output.errors = b"it does not respond".into(),
            Err(_) => {}
        }
        match output.code {
            Some(0) => Ok(true),
            Some(NO_REPOSITORY_CODE) => Ok(false),
            _ => {
                let reason = self.relay.last_error().unwrap_or_else(|| last_error(&output));
                Err(format!("cannot open the repository in {}: {reason}", self.place))
            }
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
        // With `--quiet`, `restic diff` would not print the changes.
        let verbosity = if arguments.first() == Some(&"diff") { "--verbose=0" } else { "--quiet" };
        let (mut argv, mut variables) =
            self.command(&[&["restic", "--json", verbosity, REQUEST_TIMEOUT], arguments].concat());
        // Only `backup` and `restore` open files in the volumes, so only they run in the jail.
        if let (Some(program), ["backup" | "restore", ..]) = (&self.jailed_program, arguments) {
            (argv, variables) = ([program, &argv[1..]].concat(), self.variables(&self.own_dir));
        }
        self.check(problem, (argv, variables), on_line).await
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

    /// Returns whether a file of the snapshot has several names.
    pub(crate) async fn has_hard_links(&self, snapshot: &Snapshot) -> Result<bool> {
        // Only ncdu's format has the number of links. It has a line for each file.
        let (mut has_links, mut is_complete) = (false, false);
        let on_line = |line: &[u8]| {
            let line = line.trim_ascii();
            let file = serde_json::from_slice::<Value>(line.strip_suffix(b",").unwrap_or(line));
            has_links |= file.is_ok_and(|file| file["nlink"].as_u64() > Some(1));
            is_complete = line == b"]";
        };
        let command = self.command(&["restic", "--quiet", "ls", "--ncdu", "--no-lock", &snapshot.id]);
        self.check("cannot list the copied files", command, on_line).await?;
        Ok(has_links || !is_complete)
    }

    /// Writes the volumes to the disk, so that they survive a power loss.
    pub(crate) async fn sync(&self) -> Result {
        let command = self.command_for_paths(&["sync", "-f"], &Vec::from_iter(self.paths()));
        self.check("cannot write the volumes to the disk", command, |_| ()).await
    }

    pub(crate) async fn remove(&self, paths: &[String]) -> Result {
        self.check("cannot replace a directory", self.command_for_paths(&["rm", "-rf", "--"], paths), |_| ())
            .await
    }

    pub(crate) fn paths(&self) -> impl Iterator<Item = String> {
        self.volumes.keys().map(|name| format!("{VOLUMES_DIR}/{name}"))
    }

    /// Returns a command that runs outside the jail.
    fn command(&self, argv: &[&str]) -> Command {
        let variables = self.variables(&format!("{}{}", self.root, self.own_dir));
        (argv.iter().map(|&argument| argument.to_owned()).collect(), variables)
    }

    /// Appends `paths` to a command, after converting them from paths in a snapshot to paths in the container.
    fn command_for_paths(&self, argv: &[&str], paths: &[String]) -> Command {
        let mut command = self.command(argv);
        command.0.extend(paths.iter().map(|path| format!("{}{path}", self.root)));
        command
    }

    fn variables(&self, own_dir: &str) -> Vec<String> {
        vec![
            format!("RESTIC_REPOSITORY=rest:http+unix://{own_dir}/relay/{SOCKET_NAME}:/"),
            format!("RESTIC_PASSWORD={}", self.password),
            format!("RESTIC_CACHE_DIR={own_dir}/cache"),
            format!("TMPDIR={own_dir}"),
            format!("GOGC={GC_PERCENT}"),
        ]
    }

    async fn check(&self, problem: &str, command: Command, on_line: impl FnMut(&[u8])) -> Result {
        let mut output = ToolOutput::default();
        self.execute(command, &mut output, on_line).await?;
        if output.code == Some(0) { Ok(()) } else { Err(format!("{problem}: {}", last_error(&output))) }
    }

    async fn execute(&self, command: Command, output: &mut ToolOutput, on_line: impl FnMut(&[u8])) -> Result {
        let (started_at, words) = (Instant::now(), command.0.join(" "));
        let run = self.tool.run(command, output, on_line);
        let result = tokio::select! {
            biased;
            reason = self.relay.failure() => Err(reason),
            result = run => result.map_err(engine_error),
        };
        debug!(elapsed = ?started_at.elapsed(), words, "ran a command on volumes");
        result
    }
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
    let tags = strings("tags").map(str::to_owned).collect();
    let original = short_id(&value["original"]).unwrap_or_default();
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
