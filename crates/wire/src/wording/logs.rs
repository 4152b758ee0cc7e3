//! What the CLI and the dashboard say about a request for logs.

use temps_core::text::shell_word;

use crate::proto::LogsRequest;

/// The number of lines or matches that `temps logs` shows by default.
pub const DEFAULT_TAIL: u32 = 100;

/// Explains a search for a text that has no result.
pub const NO_MATCH: &str =
    "no line matches; Temps itself logs only the requests that fail or take 2s, and secrets cannot be found";

/// Returns the `temps logs` command for a request, without `--follow`.
#[must_use]
pub fn command(request: &LogsRequest) -> String {
    let number =
        |number: Option<u64>, prefix: &str| number.map(|n| format!("{prefix}{n}")).unwrap_or_default();
    let unless = |value: u32, default: u32| number((value != default).then_some(value.into()), "");
    let flags = [
        ("-p", &request.project),
        ("-e", &request.environment),
        ("--process", &request.process),
        ("--deployment", &number(request.deployment, "")),
        ("--instance", &number(request.instance, "i")),
        ("--level", &request.level),
        ("--search", &request.search),
        ("--around", &unless(request.context, 0)),
        ("--tail", &unless(request.tail, DEFAULT_TAIL)),
        ("--since", &request.since),
        ("--until", &request.until),
    ];
    let words = flags.into_iter().filter(|(_, value)| !value.is_empty());
    String::from_iter(
        ["temps logs".to_owned()]
            .into_iter()
            .chain(words.map(|(flag, value)| format!(" {flag} {}", shell_word(value)))),
    )
}
