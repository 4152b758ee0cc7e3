//! Links databases to applications, prints connection URLs, and rotates passwords.

use temps_core::databases::APP_ROLE;
use temps_core::version::FORMAT_0_16;
use temps_wire::client::Api;
use temps_wire::proto::{
    Database, DatabaseChanged, DatabaseLink, DatabaseUrl, DatabaseUrlRequest, RotateDatabaseRequest,
};
use temps_wire::wording::databases as wording;

use super::args::{LinkArgs, WaitArgs};
use super::wait::{Goal, follow};
use super::{Console, confirm, versions};
use crate::exit::{Code, Failure};
use crate::screen::escape;
use crate::settings::{ConfirmArgs, Target};

pub(super) async fn to_link(console: &mut Console, args: &LinkArgs) -> Result<Option<DatabaseLink>, Failure> {
    if args.read_only || args.role.is_some() {
        versions::require(console, FORMAT_0_16, if args.read_only { "--read-only" } else { "--role" })
            .await?;
    }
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

pub(super) async fn fetch_url(
    console: &mut Console,
    request: &DatabaseUrlRequest,
) -> Result<DatabaseUrl, Failure> {
    if request.read_only {
        versions::require(console, FORMAT_0_16, "--read-only").await?;
    }
    let mut url = console.client()?.send(request, Api::show_database_url).await?;
    // Fill in the default database user, because nodes older than 0.16 leave this field empty.
    if url.user.is_empty() {
        APP_ROLE.clone_into(&mut url.user);
    }
    Ok(url)
}

pub(super) async fn rotate(
    console: &mut Console,
    request: RotateDatabaseRequest,
    wait: WaitArgs,
    consent: ConfirmArgs,
) -> Result<Code, Failure> {
    versions::require(console, FORMAT_0_16, "`temps databases rotate`").await?;
    let name = &request.database;
    let mut question = format!("{}?", wording::rotation_question(name, request.now));
    if request.now {
        question += &format!(" {}", wording::REVOCATION_RISK);
    }
    confirm(console, &question, consent)?;
    console.client()?.send(&request, Api::rotate_database).await?;
    // Wait even if the request changed nothing, because an earlier rotation may still be in progress.
    follow(console, name, DatabaseChanged::default(), Goal::Rotated, wait).await
}
