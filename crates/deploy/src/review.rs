//! Shows what a request would change, and stops it if the cluster would refuse it.

use temps_wire::client::ClientError;
use temps_wire::proto::{Accepted, Comparison};

use crate::connection::affects_all_requests;
use crate::exit::{Code, Failure};
use crate::screen::{ConfirmMode, Screen, escape};

/// How the person can accept a harm in the interface that is being used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AcceptBy {
    Flag,
    PushOption,
    CommitMessage,
}

/// The comparison that was shown before a request. There is none if the cluster could not make one.
#[derive(Debug, Default)]
pub struct Review(Option<Comparison>);

impl Review {
    /// Prints the cluster's comparison, and fails if the request would be refused for a harm. Leaves other
    /// rejections to the request itself, which puts them into the audit log.
    pub fn show(
        screen: &mut Screen,
        response: Result<Comparison, ClientError>,
        accept_by: AcceptBy,
    ) -> Result<Self, Failure> {
        let comparison = match response {
            Ok(comparison) => comparison,
            Err(error) if affects_all_requests(&error) => return Err(error.into()),
            Err(ClientError::Unsupported { .. }) => {
                screen.warn("the node runs an older version of Temps, which does not compare this with the live release");
                return Ok(Self(None));
            }
            Err(_) => return Ok(Self(None)),
        };
        print(screen, &comparison);
        refusal(&comparison, accept_by).map_or(Ok(Self(Some(comparison))), Err)
    }

    #[must_use]
    pub fn comparison(&self) -> Option<&Comparison> {
        self.0.as_ref()
    }

    /// Asks the question. Returns the state that the answer applies to, if a person gave one.
    pub fn confirm(
        &self,
        screen: &mut Screen,
        question: &str,
        mode: ConfirmMode,
    ) -> Result<Option<u64>, Failure> {
        screen.confirm(question, mode)?;
        Ok(self.0.as_ref().filter(|_| mode == ConfirmMode::Prompt).map(|shown| shown.newest_deployment))
    }

    /// Prints what the accepted request changes, unless that is what was shown.
    pub fn finish(self, screen: &mut Screen, accepted: &Accepted) {
        if let Some(actual) = &accepted.comparison
            && self.0.is_none_or(|shown| shown.lines != actual.lines)
        {
            print(screen, actual);
        }
    }
}

/// Formats a comparison. Returns `None` if it has nothing to show.
#[must_use]
pub fn render(comparison: &Comparison) -> Option<String> {
    let lines =
        comparison.lines.iter().map(|line| format!("\n  {:<9} {}", escape(&line.label), escape(&line.text)));
    (!comparison.lines.is_empty())
        .then(|| format!("{}:{}", escape(&comparison.heading), String::from_iter(lines)))
}

/// Returns the error for a comparison with harms that were not accepted.
#[must_use]
pub fn refusal(comparison: &Comparison, accept_by: AcceptBy) -> Option<Failure> {
    // Name the accepted harms too, so that the list can replace the one that was given.
    let names = escape(&comparison.harms.iter().map(|harm| harm.name.as_str()).collect::<Vec<_>>().join(","));
    let way = match accept_by {
        AcceptBy::Flag => format!("add  --accept {names}"),
        AcceptBy::PushOption => format!("push with  -o accept={names}"),
        AcceptBy::CommitMessage => {
            format!("push a commit that says so:  git commit --allow-empty -m '[accept {names}]'")
        }
    };
    let failure = Failure::new(Code::Conflict, escape(&comparison.refusal));
    comparison
        .harms
        .iter()
        .any(|harm| !harm.accepted)
        .then(|| failure.help(format!("to do it on purpose, {way}")))
}

fn print(screen: &mut Screen, comparison: &Comparison) {
    if let Some(text) = render(comparison).filter(|_| !comparison.no_change || !comparison.kept.is_empty()) {
        screen.note(&text);
    }
}
