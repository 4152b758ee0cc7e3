//! Validates container options. The same checks run when `temps.toml` is read and when a release is accepted.

pub mod public_variables;

use std::net::IpAddr;

use crate::model::{BuildOptions, ContainerOptions, DEFAULT_CAPABILITIES, InjectedFiles, SAFE_CAPABILITIES};
use crate::names::{is_secret_name, is_variable_name};
use crate::text;

/// The build secret of Next.js: a base64-encoded AES key, which also salts the IDs of Server Actions.
pub const ACTION_KEY_SECRET: &str = "NEXT_SERVER_ACTIONS_ENCRYPTION_KEY";

/// Maximum total size of the files injected into containers, in bytes. The files must fit in a log entry.
pub const MAX_FILES_BYTES: usize = 1 << 20;
/// Minimum size of an in-memory directory (`shm`, `tmpfs`), in bytes.
const MIN_TMPFS_BYTES: u64 = 64 << 10;
/// Maximum length of a string option, in bytes.
const MAX_TEXT_BYTES: usize = 4_096;
const MAX_LIST_LEN: usize = 100;
/// Kernel resource limits, by their Docker names.
const ULIMITS: [&str; 15] = [
    "core",
    "cpu",
    "data",
    "fsize",
    "locks",
    "memlock",
    "msgqueue",
    "nice",
    "nofile",
    "nproc",
    "rss",
    "rtprio",
    "rttime",
    "sigpending",
    "stack",
];
/// Linux capabilities that are granted only if the node's configuration allows them.
const PRIVILEGED_CAPABILITIES: [&str; 26] = [
    "AUDIT_CONTROL",
    "AUDIT_READ",
    "BLOCK_SUSPEND",
    "BPF",
    "CHECKPOINT_RESTORE",
    "DAC_READ_SEARCH",
    "IPC_LOCK",
    "IPC_OWNER",
    "LEASE",
    "LINUX_IMMUTABLE",
    "MAC_ADMIN",
    "MAC_OVERRIDE",
    "NET_ADMIN",
    "NET_BROADCAST",
    "PERFMON",
    "SYSLOG",
    "SYS_ADMIN",
    "SYS_BOOT",
    "SYS_MODULE",
    "SYS_PACCT",
    "SYS_PTRACE",
    "SYS_RAWIO",
    "SYS_RESOURCE",
    "SYS_TIME",
    "SYS_TTY_CONFIG",
    "WAKE_ALARM",
];

/// Normalises a capability name: `cap_net_admin` becomes `NET_ADMIN`.
///
/// # Errors
/// A user-facing message if the capability is unknown.
pub fn parse_capability(input: &str) -> Result<String, String> {
    let uppercase_input = input.trim().to_ascii_uppercase();
    let name = uppercase_input.strip_prefix("CAP_").unwrap_or(&uppercase_input);
    let known_names = DEFAULT_CAPABILITIES.iter().chain(&SAFE_CAPABILITIES).chain(&PRIVILEGED_CAPABILITIES);
    match known_names.into_iter().any(|known_name| *known_name == name) {
        true => Ok(name.to_owned()),
        false => Err(format!("unknown capability \"{input}\"; use a name such as \"NET_ADMIN\"")),
    }
}

/// Whether the capability must be allowed in the node's configuration, because it would let an application
/// take over the node.
#[must_use]
pub fn is_privileged_capability(capability: &str) -> bool {
    !DEFAULT_CAPABILITIES.contains(&capability) && !SAFE_CAPABILITIES.contains(&capability)
}

/// Whether `path` is a valid absolute container path, without `.` or `..` segments.
#[must_use]
pub fn is_container_path(path: &str) -> bool {
    let is_valid_segment = |part: &str| !part.is_empty() && part != "." && part != "..";
    path.len() <= 255
        && path.strip_prefix('/').is_some_and(|rest| rest.split('/').all(is_valid_segment))
        && path.bytes().all(|b| b.is_ascii_graphic() && b != b':' && b != b',')
}

/// Validates the container options of one process.
///
/// # Errors
/// The offending key and a user-facing description of the problem.
pub fn check(options: &ContainerOptions) -> Result<(), (&'static str, String)> {
    let ContainerOptions { entrypoint, user, cap_add, cap_drop, shm, tmpfs, ulimits, extra_hosts, .. } =
        options;
    let is_valid_text = |text: &String| text.len() <= MAX_TEXT_BYTES && !text.contains('\0');
    if entrypoint.as_ref().is_some_and(|args| args.len() > MAX_LIST_LEN || !args.iter().all(is_valid_text)) {
        return Err(("entrypoint", "the entry point is too long, or contains a NUL character".to_owned()));
    }
    let is_user_char = |b: u8| b.is_ascii_alphanumeric() || b"_.-:".contains(&b);
    if user.as_ref().is_some_and(|user| user.is_empty() || user.len() > 64 || !user.bytes().all(is_user_char))
    {
        let reason = "use a user name or ID, such as \"www-data\" or \"1000:1000\"".to_owned();
        return Err(("user", reason));
    }
    for name in cap_add {
        parse_capability(name).map_err(|reason| ("cap_add", reason))?;
    }
    for name in cap_drop.iter().filter(|name| *name != "ALL") {
        parse_capability(name).map_err(|reason| ("cap_drop", reason))?;
    }
    let is_too_small = |bytes: &Option<u64>| bytes.is_some_and(|bytes| bytes < MIN_TMPFS_BYTES);
    let size_error = || format!("must be at least {}", text::bytes(MIN_TMPFS_BYTES));
    if is_too_small(shm) {
        return Err(("shm", size_error()));
    }
    for (path, size) in tmpfs {
        if !is_container_path(path) {
            return Err((
                "tmpfs",
                format!("\"{path}\" is not an absolute path; use a path such as \"/tmp\""),
            ));
        }
        if is_too_small(size) {
            return Err(("tmpfs", size_error()));
        }
    }
    if let Some(unknown_name) = ulimits.keys().find(|name| !ULIMITS.contains(&name.as_str())) {
        return Err((
            "ulimits",
            format!("unknown limit \"{unknown_name}\"; valid limits are: {}", ULIMITS.join(", ")),
        ));
    }
    for (host, address) in extra_hosts {
        let is_host = !host.is_empty()
            && host.len() <= 253
            && host.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'.' || b == b'-');
        if !is_host {
            return Err(("extra_hosts", format!("\"{host}\" is not a valid host name")));
        }
        // Docker resolves `host-gateway` to the host machine.
        if address != "host-gateway" && address.parse::<IpAddr>().is_err() {
            return Err((
                "extra_hosts",
                format!("\"{address}\" is not an IP address; use an address such as \"10.0.0.7\""),
            ));
        }
    }
    Ok(())
}

/// Validates the extra files added to containers.
///
/// # Errors
/// A user-facing description of the problem.
pub fn check_files(files: &InjectedFiles) -> Result<(), String> {
    if let Some(path) = files.keys().find(|path| !is_container_path(path)) {
        return Err(format!(
            "\"{path}\" is not an absolute file path; use a path such as \"/etc/nginx/nginx.conf\""
        ));
    }
    let total: usize = files.iter().map(|(path, content)| path.len() + content.0.len()).sum();
    if total > MAX_FILES_BYTES {
        let [total, limit] = [total, MAX_FILES_BYTES].map(|bytes| text::bytes(bytes as u64));
        return Err(format!(
            "the files total {total}, but the limit is {limit}; put large files into the image"
        ));
    }
    Ok(())
}

/// Validates build options.
///
/// # Errors
/// A user-facing description of the problem.
pub fn check_build(options: &BuildOptions) -> Result<(), String> {
    if let Some(name) = options.args.keys().find(|name| !is_variable_name(name)) {
        return Err(format!("\"{name}\" is not a valid ARG name: use letters, digits and `_`"));
    }
    if let Some(name) = options.secrets.iter().find(|name| !is_secret_name(name)) {
        return Err(format!("\"{name}\" is not a valid secret name"));
    }
    let total: usize = options.args.iter().map(|(name, value)| name.len() + value.len()).sum();
    if total > MAX_FILES_BYTES || options.args.values().any(|value| value.contains('\0')) {
        return Err("the build arguments are too long or contain a NUL character".to_owned());
    }
    match &options.target {
        Some(target) if target.is_empty() || target.len() > 128 || target.contains(char::is_whitespace) => {
            Err(format!("\"{target}\" is not a valid stage name; use the name that follows `FROM … AS`"))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::{check, check_files, is_privileged_capability, parse_capability};
    use crate::model::{ContainerOptions, Redacted};

    #[test]
    fn normalises_capability_names() {
        assert_eq!(parse_capability("cap_net_admin"), Ok("NET_ADMIN".to_owned()));
        assert!(parse_capability("ROOT").unwrap_err().contains("unknown capability"));
        assert!(
            is_privileged_capability("SYS_ADMIN")
                && !is_privileged_capability("NET_RAW")
                && !is_privileged_capability("CHOWN")
        );
    }

    #[test]
    fn error_identifies_invalid_option() {
        let error_key = |change: fn(&mut ContainerOptions)| {
            let mut options = ContainerOptions::default();
            change(&mut options);
            check(&options).unwrap_err().0
        };
        assert_eq!(error_key(|o| o.user = Some("a b".to_owned())), "user");
        assert_eq!(
            error_key(|o| {
                o.tmpfs.insert("tmp".to_owned(), None);
            }),
            "tmpfs"
        );
        assert_eq!(
            error_key(|o| {
                o.ulimits.insert("files".to_owned(), 1);
            }),
            "ulimits"
        );
        assert_eq!(
            error_key(|o| drop(o.extra_hosts.insert("db".to_owned(), "there".to_owned()))),
            "extra_hosts"
        );
        assert_eq!(error_key(|o| o.shm = Some(1)), "shm");
        assert_eq!(check(&ContainerOptions::default()), Ok(()));
        let check_file = |path: &str| check_files(&[(path.to_owned(), Redacted("x".to_owned()))].into());
        assert!(
            check_file("/etc/app.conf").is_ok()
                && check_file("/etc/../x").is_err()
                && check_file("app.conf").is_err()
        );
    }
}
