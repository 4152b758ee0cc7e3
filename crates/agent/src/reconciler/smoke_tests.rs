//! Runs the smoke tests of this node's assignment. Nothing is kept on disk, so a restarted server runs them again.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use temps_core::command::Observation;
use temps_core::model::{InstanceId, SmokeTest, SmokeTestResult};
use temps_core::text;
use tokio::sync::mpsc;
use tokio::task::AbortHandle;

use super::diff::Freshness;
use super::facts::immediate_fact;
use super::outbox::{Fact, FactKey};
use super::{Event, RETRY_DELAY, Reconciler};
use crate::logs::{MAX_LINE_BYTES, TAIL_LINES, to_printable, to_text};
use crate::mask::{PendingOutput, SecretMask};
use crate::runtime::Runtime;
use crate::runtime::exec::{Exec, ExecTarget, Output};

/// Maximum number of runs of a command if the engine is healthy but reports no exit code.
const MAX_ATTEMPTS: u32 = 3;

/// The task of each test, and its result once that is known.
#[derive(Debug, Default)]
pub(super) struct SmokeTests(BTreeMap<InstanceId, (AbortHandle, Option<SmokeTestResult>)>);

impl SmokeTests {
    pub(super) fn on_result(&mut self, instance: InstanceId, result: SmokeTestResult) {
        self.0.entry(instance).and_modify(|(_, known)| *known = Some(result));
    }

    pub(super) fn facts(&self) -> impl Iterator<Item = Fact> {
        self.0.iter().filter_map(|(&instance, (_, result))| {
            let observation = Observation::SmokeTested { instance, result: result.clone()? };
            Some(immediate_fact(FactKey::SmokeTest(instance), observation))
        })
    }
}

impl Reconciler {
    pub(super) fn run_smoke_tests(&mut self) {
        let assigned = &self.assignment.smoke_tests;
        self.smoke_tests
            .0
            .extract_if(.., |id, _| !assigned.contains_key(id))
            .for_each(|(_, (task, _))| task.abort());
        // Start tests only with a current assignment. While the server replays its log, it could otherwise
        // repeat a test in an instance that already serves traffic.
        if self.freshness() == Freshness::Current {
            for (id, test) in assigned.clone() {
                self.start_smoke_test(id, test);
            }
        }
    }

    fn start_smoke_test(&mut self, id: InstanceId, test: SmokeTest) -> Option<()> {
        let running =
            self.local_instances.get(&id).filter(|_| !self.smoke_tests.0.contains_key(&id))?.running()?;
        let variables = vec![
            ("TEMPS_SMOKE_URL", format!("http://{}", running.endpoint.as_ref()?.address)),
            ("TEMPS_SMOKE_HOST", self.assignment.instances.get(&id)?.host.clone()),
        ];
        let (runtime, event_tx, incarnation) =
            (Arc::clone(&self.runtime), self.event_tx.clone(), running.incarnation.clone());
        let secrets = self.secrets.clone();
        let task = self.tasks.spawn(async move {
            let mask = secrets.mask(id).await.unwrap_or_default();
            for attempt in 1_u32.. {
                let (result, is_conclusive) = run(&*runtime, id, &test, variables.clone(), &mask).await;
                // Report a failure only if the engine is healthy and the instance still runs. An engine
                // problem is not the release's fault, and an exit is reported separately.
                if result == SmokeTestResult::Passed
                    || (is_conclusive || attempt >= MAX_ATTEMPTS)
                        && runtime.problem().await.is_none()
                        && runtime.has_incarnation(id, &incarnation).await
                {
                    let _ = event_tx.send(Event::SmokeTested(id, result));
                    return;
                }
                tokio::time::sleep(RETRY_DELAY).await;
            }
        });
        self.smoke_tests.0.insert(id, (task, None));
        Some(())
    }
}

/// Runs the command once. Returns the result and whether it is conclusive: `true` if the command exited or
/// timed out, and `false` if it could not be run.
///
/// After a timeout, a local process is killed at once. In a container, the command runs until the instance
/// stops.
async fn run(
    runtime: &dyn Runtime,
    id: InstanceId,
    test: &SmokeTest,
    variables: Vec<(&'static str, String)>,
    mask: &SecretMask,
) -> (SmokeTestResult, bool) {
    let (output, mut chunks) = mpsc::channel(1);
    let exec = Exec {
        argv: vec![test.command.trim().to_owned()],
        variables,
        terminal: None,
        input: stream::empty().boxed(),
        output,
    };
    let (mut tail, mut stdout, mut stderr) = (Vec::new(), PendingOutput::default(), PendingOutput::default());
    let read_until_exit = async {
        loop {
            match chunks.recv().await? {
                Output::Stdout(bytes) => tail.extend(mask.feed(&mut stdout, &bytes)),
                Output::Stderr(bytes) => tail.extend(mask.feed(&mut stderr, &bytes)),
                Output::Exited(code) => return Some(code),
            }
            tail.drain(..tail.len().saturating_sub(MAX_LINE_BYTES));
        }
    };
    let completion = async { tokio::join!(runtime.exec(ExecTarget::Instance(id), exec), read_until_exit) };
    let outcome = tokio::time::timeout(Duration::from_millis(test.timeout), completion).await;
    let is_conclusive = !matches!(outcome, Ok((_, None)));
    let reason = match outcome {
        Ok((_, Some(0))) => return (SmokeTestResult::Passed, true),
        Ok((_, Some(code))) => format!("exit code {code}"),
        Ok((result, None)) => result.err().unwrap_or_else(|| "an unknown exit code".to_owned()),
        Err(_) => format!("timed out after {}", text::duration(test.timeout)),
    };
    for mut pending in [stdout, stderr] {
        tail.extend(mask.finish(&mut pending, Bytes::from_static(b"\n")));
    }
    // Mask again, because a secret may have been interrupted by colour codes.
    let to_line = |bytes| to_printable(mask.apply(&to_text(bytes)).as_bytes());
    let lines = tail.rsplit(|byte| *byte == b'\n').map(to_line).filter(|line| !line.trim().is_empty());
    let mut log_tail: Vec<_> = lines.take(TAIL_LINES).collect();
    log_tail.reverse();
    (SmokeTestResult::Failed { reason, log_tail }, is_conclusive)
}
