//! Follows a change of a database until it is complete.

use std::time::{Duration, Instant};

use temps_core::model::Phase;
use temps_wire::client::Client;
use temps_wire::proto::{Database, DatabaseChanged};
use temps_wire::states::{CopyRole, DatabaseState};
use temps_wire::wording::databases as wording;

use super::args::WaitArgs;
use super::{Console, fetch, print_database};
use crate::exit::{Code, Failure};
use crate::screen::escape;
use crate::watch::{get_deployment, wait_for_interrupt};

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long to keep waiting for a database's first backup after an attempt has failed. The status shows the
/// failure until a retry succeeds, so this must be long enough for a slow retry to finish.
const BACKUP_PATIENCE: Duration = Duration::from_secs(10 * 60);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Goal {
    /// The database matches its settings, and can be restored.
    Settled,
    Switched,
    Rotated,
    HasPrimary,
    /// The requested backup and its restore test have ended.
    Tested,
}

pub(super) async fn follow(
    console: &mut Console,
    name: &str,
    changed: DatabaseChanged,
    goal: Goal,
    args: WaitArgs,
) -> Result<Code, Failure> {
    let database = complete(console, name, changed, goal, args).await?;
    print_database(console, &database)
}

pub(super) async fn complete(
    console: &mut Console,
    name: &str,
    changed: DatabaseChanged,
    goal: Goal,
    args: WaitArgs,
) -> Result<Database, Failure> {
    let client = console.client()?;
    if args.detach || changed.no_change {
        return fetch(&client, name).await;
    }
    let waiting = async {
        if let Some(number) = changed.deployment {
            let image = get_deployment(&client, number).await?.deployment.unwrap_or_default().image;
            let action = if image.is_empty() { "building the image" } else { "using an existing image" };
            console.screen.note(action);
            await_build(&client, name, number).await?;
        }
        await_goal(console, &client, name, goal).await
    };
    let stopped = |code, reason| {
        Failure::new(code, reason)
            .help(format!("the work continues; follow it with  temps databases show {name}"))
    };
    tokio::select! {
        () = wait_for_interrupt() => Err(stopped(Code::Interrupted, "interrupted")),
        result = tokio::time::timeout(args.timeout, waiting) => result.map_err(|_| stopped(Code::TimedOut, "timed out"))?,
    }
}

async fn await_build(client: &Client, name: &str, number: u64) -> Result<(), Failure> {
    loop {
        let deployment = get_deployment(client, number).await?.deployment.unwrap_or_default();
        if matches!(deployment.phase(), Some(Phase::Succeeded | Phase::Superseded)) {
            return Ok(());
        }
        if deployment.ended {
            let failure = Failure::other(escape(&format!("the image was not built: {}", deployment.reason)));
            let failure = deployment.log_tail.iter().map(|line| escape(line)).fold(failure, Failure::help);
            return Err(failure.help(format!("the build needs the image debian:13-slim and Debian's packages; retry with `temps databases update {name}` and any new --extension")));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn await_goal(
    console: &mut Console,
    client: &Client,
    name: &str,
    goal: Goal,
) -> Result<Database, Failure> {
    let mut printed_detail = String::new();
    let mut failing_since = None;
    let fail = |what: &str, reason: &str| Failure::other(escape(&format!("{what}: {reason}")));
    loop {
        let mut database = fetch(client, name).await?;
        let backups = database.backups.clone().unwrap_or_default();
        if database.state() == Some(DatabaseState::Failed) {
            return Err(fail(&format!("{name} could not be created"), &database.detail)
                .help(format!("the cluster tries again at growing intervals; to give up, unlink it and run  temps databases rm {name}")));
        }
        let lacks_backup = !backups.failure.is_empty() && backups.newest_ms.is_none();
        failing_since = lacks_backup.then(|| failing_since.unwrap_or_else(Instant::now));
        let successor =
            if wording::is_postgres(&database) { CopyRole::Synchronous } else { CopyRole::Standby };
        match goal {
            Goal::Settled if database.detail.is_empty() => return Ok(database),
            Goal::Settled if failing_since.is_some_and(|since| since.elapsed() > BACKUP_PATIENCE) => {
                return Err(fail(&format!("{name} runs, but its first backup fails"), &backups.failure));
            }
            Goal::Settled if lacks_backup => {
                database.detail =
                    format!("trying the first backup again after this error: {}", backups.failure);
            }
            Goal::Switched if !database.switch_failure.is_empty() => {
                return Err(fail("the switchover failed", &database.switch_failure));
            }
            Goal::Switched
                if !database.switching
                    && database.copies.iter().any(|copy| copy.role() == Some(successor)) =>
            {
                return Ok(database);
            }
            Goal::HasPrimary if wording::primary(&database).is_some() => return Ok(database),
            Goal::Rotated if database.rotation.is_empty() => return Ok(database),
            Goal::Rotated => database.detail.clone_from(&database.rotation),
            Goal::Tested if backups.requested => {}
            Goal::Tested if !backups.failure.is_empty() => {
                return Err(fail("the backup failed", &backups.failure));
            }
            Goal::Tested if !backups.test_failure.is_empty() => {
                return Err(fail("the restore test failed", &backups.test_failure));
            }
            Goal::Tested => return Ok(database),
            Goal::Settled | Goal::Switched | Goal::HasPrimary => {}
        }
        if database.detail != printed_detail && !database.detail.is_empty() {
            console.screen.note(&escape(&database.detail));
            printed_detail = database.detail;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
