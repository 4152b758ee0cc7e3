//! Links databases to applications, prints connection URLs, and rotates passwords.

use temps_wire::client::Api;
use temps_wire::proto::{Database, DatabaseChanged, DatabaseLink, RotateDatabaseRequest};
use temps_wire::wording::databases as wording;

use super::Console;
use super::args::{LinkArgs, WaitArgs};
use super::wait::{Goal, follow};
use crate::exit::{Code, Failure};
use crate::screen::escape;
use crate::settings::{ConfirmArgs, Target};

pub(super) async fn to_link(console: &mut Console, args: &LinkArgs) -> Result<Option<DatabaseLink>, Failure> {
    let target = Target { project: args.project.clone(), environment: args.environment.clone() };
    let environment = console.environment(&target)?;
    Ok(target.project.map(|project| DatabaseLink {
        project,
        environment,
        variable: args.variable.clone().unwrap_or_default(),
        pool: args.pool,
        role: args.role.clone().unwrap_or_default(),
        read_only: args.read_only,
        ..DatabaseLink::default()
    }))
}

pub(super) fn describe_link(database: &Database, link: &DatabaseLink) -> String {
    escape(&wording::link_result(database, link, "`temps restart`"))
}

pub(super) async fn rotate(
    console: &mut Console,
    request: RotateDatabaseRequest,
    wait: WaitArgs,
    consent: ConfirmArgs,
) -> Result<Code, Failure> {
    let name = &request.database;
    let mut question = format!("{}?", wording::rotation_question(name, request.now));
    if request.now {
        question += &format!(" {}", wording::REVOCATION_RISK);
    }
    console.confirm(&question, consent)?;
    console.client()?.send(&request, Api::rotate_database).await?;
    // Wait even if the request changed nothing, because an earlier rotation may still be in progress.
    follow(console, name, DatabaseChanged::default(), Goal::Rotated, wait).await
}
