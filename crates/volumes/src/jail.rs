//! A chroot for restic, in which a symbolic link can lead only to the volumes.
//!
//! restic lists a directory, and later opens its files by path. In between, an application can replace the
//! directory with a link, and restic would read whatever the link points to. So the jail contains only
//! `/volumes`, and a randomly named directory for restic's binary, cache and socket.
//!
//! An application cannot use a link to discover the random name, because restic never lists the jail's root.
//! restic does not follow a link at the end of a path, and the root is not a child of any directory.

/// The jail's path in the container.
pub(crate) const ROOT: &str = "/jail";

/// Returns a path in the jail that no application can guess.
pub(crate) fn random_dir() -> String {
    format!("/{}", hex::encode(rand::random::<[u8; 16]>()))
}

/// Returns a shell command that installs restic in `dir`, inside the jail. The shell command prints the
/// command line for running the jailed restic, one argument per line.
pub(crate) fn setup_command(dir: &str) -> [&str; 6] {
    ["sh", "-c", include_str!("jail.sh"), "sh", ROOT, dir]
}
