//! Reads `[smoke_test]`.

use temps_core::model::{Millis, SmokeTest, Spec};

use super::entry::Entry;

const DEFAULT_TIMEOUT: Millis = 60_000;

pub(super) fn parse(section: Entry<'_>, spec: &Spec) -> Option<Box<SmokeTest>> {
    if !spec.processes.values().any(|process| process.http) {
        let help = "remove [smoke_test], and give the worker a `check` command";
        section.report_with_help("[smoke_test] needs a process that serves HTTP", help);
    }
    if section.get("command").is_none() {
        let help = "add a line such as `command = \"./smoke-test\"`, or remove [smoke_test]";
        section.report_with_help("[smoke_test] has no command", help);
    }
    Some(Box::new(SmokeTest {
        timeout: section.at("timeout").positive_duration("timeout").unwrap_or(DEFAULT_TIMEOUT),
        command: section.get("command")?.command("the smoke test's command"),
    }))
}
