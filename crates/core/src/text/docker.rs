//! Recognizes the errors that Docker's API distinguishes only by their message text. No other module matches
//! on these messages.

/// The kinds of error messages from Docker. One message can match several kinds, so a caller should test only
/// for the kinds that its request can cause.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DockerMessage {
    UnsupportedApiVersion,
    /// The engine aborted the operation because it is shutting down.
    ShuttingDown,
    /// The engine or containerd is shutting down or starting. Pulls and builds test for
    /// [`Self::ShuttingDown`] instead, because an unreachable registry produces some of the same messages as
    /// a restart.
    Restarting,
    /// A step of a build was cancelled.
    Cancelled,
    DiskFull,
    UnpackFailed,
    NotADirectory,
    NotRunning,
    /// Two networks have the same name.
    AmbiguousName,
    SubnetOverlaps,
    LoginRefused,
    PullRefused,
}

impl DockerMessage {
    /// Returns whether the engine's `message` is of this kind.
    #[must_use]
    pub fn matches(self, message: &str) -> bool {
        let has_any = |parts: &[&str]| parts.iter().any(|part| message.contains(part));
        // Ignore case for messages from registries, which differ in their capitalization.
        let has_any_ignoring_case =
            |parts: &[&str]| parts.iter().any(|part| message.to_ascii_lowercase().contains(part));
        match self {
            Self::UnsupportedApiVersion => message.contains("client version"),
            Self::ShuttingDown => {
                has_any(&["context canceled", "transport is closing", "containerd.sock", "shutting down"])
            }
            Self::Restarting => {
                Self::ShuttingDown.matches(message)
                    || has_any(&["connection error", "connection refused", "context deadline exceeded"])
            }
            Self::Cancelled => message.contains("context canceled"),
            Self::DiskFull => message.contains("no space left on device"),
            Self::UnpackFailed => message.starts_with("Error unpacking image"),
            Self::NotADirectory => message.contains("not a directory"),
            Self::NotRunning => message.contains("is not running"),
            Self::AmbiguousName => message.contains("is ambiguous"),
            Self::SubnetOverlaps => message.contains("overlap"),
            Self::LoginRefused => has_any_ignoring_case(&["unauthorized", "denied:"]),
            Self::PullRefused => {
                has_any_ignoring_case(&["unauthorized", "denied", "auth credentials", "authorization failed"])
            }
        }
    }
}

/// Returns the exit code in the error of a BuildKit step.
#[must_use]
pub fn step_exit_code(message: &str) -> Option<i64> {
    let (_, code) = message.rsplit_once("exit code: ")?;
    code.trim().parse().ok()
}
