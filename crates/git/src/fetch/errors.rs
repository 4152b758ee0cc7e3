//! Turns the errors of git and of HTTP servers into reasons, and decides which are worth a retry. As everywhere
//! in the hook, a usage failure is final.

use temps_deploy::Failure;

use crate::process::FAILURE_PREFIX;

/// Maximum length of a stored failure reason, in characters.
const MAX_REASON_CHARS: usize = 500;
/// What git prints before the status of an HTTP response that it cannot use.
const STATUS_PREFIX: &str = "The requested URL returned error: ";
/// Parts of git's messages for an absent repository, an absent commit, and another object format.
const FINAL_ERRORS: [&str; 4] =
    ["' not found", "not our ref", "unadvertised object", "mismatched algorithms"];

/// Returns a failure with git's messages, followed by those of the server.
pub(super) fn git_failure(stderr: &str) -> Failure {
    if stderr.contains("could not read Username") {
        return Failure::usage("the server requires a valid access token (401)");
    }
    let lines = stderr.trim_start_matches(FAILURE_PREFIX).lines().map(str::trim);
    let lines = lines.filter(|line| !line.is_empty() && !line.starts_with("hint:"));
    let (from_server, from_git): (Vec<_>, Vec<_>) = lines.partition(|line| line.starts_with("remote:"));
    let from_git =
        from_git.into_iter().map(|line| line.trim_start_matches("fatal: ").trim_start_matches("error: "));
    let reason = to_single_line(&from_git.chain(from_server).collect::<Vec<_>>().join("; "));
    match http_status(stderr) {
        Some(status) => http_failure(status, reason),
        None if FINAL_ERRORS.iter().any(|error| stderr.contains(error)) => Failure::usage(reason),
        None => Failure::other(reason),
    }
}

/// Returns the HTTP status that made git fail.
pub(super) fn http_status(stderr: &str) -> Option<u16> {
    stderr.rsplit_once(STATUS_PREFIX)?.1.get(..3)?.parse().ok()
}

/// Some forges report a rate limit with 403.
pub(super) fn http_failure(status: u16, reason: String) -> Failure {
    if matches!(status, 403 | 408 | 429 | 500..) { Failure::other(reason) } else { Failure::usage(reason) }
}

/// Prefixes a failure's message with what could not be fetched.
pub(super) fn cannot_fetch(subject: &str, failure: Failure) -> Failure {
    Failure { message: format!("cannot fetch {subject}: {}", failure.message), ..failure }
}

/// Removes the source lines that an error in `temps.toml` quotes, which are unreadable in a single line.
pub(super) fn without_excerpt(text: &str) -> String {
    let is_gutter = |start: &str| start.chars().all(|c| c == ' ' || c.is_ascii_digit());
    let lines = text.lines().filter(|line| !line.split_once('|').is_some_and(|(start, _)| is_gutter(start)));
    lines.collect::<Vec<_>>().join("\n")
}

pub(super) fn to_single_line(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ").chars().take(MAX_REASON_CHARS).collect()
}

#[cfg(test)]
mod tests {
    use temps_deploy::Code;

    use super::{git_failure, without_excerpt};

    #[test]
    fn drops_quoted_source_lines() {
        assert_eq!(
            without_excerpt("line 3\n  |\n3 | a = \n  |     ^\nexpected a | b"),
            "line 3\nexpected a | b"
        );
    }

    #[test]
    fn keeps_reason_and_retries_only_temporary_errors() {
        let unable = "unable to access 'https://h/a/': ";
        let returned = |status: u16| format!("{unable}The requested URL returned error: {status}");
        for (stderr, reason, code) in [
            (
                "git failed on this node: remote: No such thing\nfatal: repository 'u' not found".to_owned(),
                "repository 'u' not found; remote: No such thing".to_owned(),
                Code::Usage,
            ),
            (format!("fatal: {}", returned(410)), returned(410), Code::Usage),
            (format!("fatal: {}", returned(429)), returned(429), Code::Other),
            (format!("fatal: {}", returned(502)), returned(502), Code::Other),
            (format!("fatal: {unable}Timeout"), format!("{unable}Timeout"), Code::Other),
            (
                "error: RPC failed\nfatal: early EOF\n".to_owned(),
                "RPC failed; early EOF".to_owned(),
                Code::Other,
            ),
        ] {
            let failure = git_failure(&stderr);
            assert_eq!((failure.message, failure.code), (reason, code), "{stderr}");
        }
    }
}
