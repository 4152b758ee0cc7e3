//! Reads the engine's flags and `daemon.json`, for the settings that its API does not report.

use std::{fs, io};

use serde_json::Value;
use tokio::net::UnixStream;

use crate::host::proc;
use crate::runtime::docker::engine::Engine;

/// Returns the engine's settings from `daemon.json`. A setting that dockerd's command line turns off, as in
/// `--iptables=false`, is returned as `false`. Other flags are not included.
pub(in crate::runtime::docker) async fn read(engine: &Engine) -> io::Result<Value> {
    let pid = find_process(engine).await?;
    let command_line = fs::read_to_string(format!("/proc/{pid}/cmdline"))?;
    let words: Vec<_> = command_line.split('\0').flat_map(|argument| argument.splitn(2, '=')).collect();
    let flags = || words.windows(2).filter_map(|pair| Some((pair[0].strip_prefix("--")?, pair[1])));
    let path = flags().rfind(|(name, _)| *name == "config-file").map(|(_, path)| path);
    let text = match fs::read_to_string(path.unwrap_or("/etc/docker/daemon.json")) {
        Err(error) if error.kind() == io::ErrorKind::NotFound && path.is_none() => String::new(),
        result => result?,
    };
    let mut settings =
        if text.trim().is_empty() { serde_json::Map::new() } else { serde_json::from_str(&text)? };
    for (name, _) in flags().filter(|(_, value)| matches!(value.to_lowercase().as_str(), "false" | "f" | "0"))
    {
        settings.insert(name.to_owned(), false.into());
    }
    Ok(settings.into())
}

/// Returns the PID of dockerd, starting from the process that created the engine's socket. That process is
/// dockerd itself or, with socket activation, systemd, which is dockerd's parent.
async fn find_process(engine: &Engine) -> io::Result<i32> {
    let owner = UnixStream::connect(engine.socket()).await?.peer_cred()?.pid();
    let is_engine =
        |pid: &i32| fs::read_to_string(format!("/proc/{pid}/comm")).is_ok_and(|name| name == "dockerd\n");
    if let Some(pid) = owner.filter(is_engine) {
        return Ok(pid);
    }
    let is_child = |pid: &i32| proc::read_stat(*pid).is_some_and(|stat| Some(stat.parent_pid) == owner);
    match proc::all_pids().filter(is_engine).filter(is_child).collect::<Vec<_>>()[..] {
        [pid] => Ok(pid),
        _ => Err(io::Error::other("the process of dockerd cannot be identified")),
    }
}
