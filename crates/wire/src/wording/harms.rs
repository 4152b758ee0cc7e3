//! The API's refusal of a request that would do harm. The CLI replaces its advice for other clients with its own.

const ADVICE: &str = " To do it on purpose, send \"accept\": ";

/// Returns `reason`, followed by the ways to accept the harms `names`.
#[must_use]
pub fn refusal(reason: &str, names: &[&str]) -> String {
    format!("{reason}{ADVICE}{names:?}, or add `--accept {}` in temps 0.18 or later", names.join(","))
}

/// Splits a [`refusal`] into its reason and the value for `--accept`. Returns `None` for any other message.
#[must_use]
pub fn split_refusal(message: &str) -> Option<(&str, &str)> {
    let (reason, advice) = message.rsplit_once(ADVICE)?;
    Some((reason, advice.split_once("`--accept ")?.1.split_once('`')?.0))
}
