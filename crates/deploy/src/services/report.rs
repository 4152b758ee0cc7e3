//! Follows the deployments of several services, and says what each of them runs in the end.

use serde_json::json;
use temps_core::model::Phase;
use temps_wire::client::{Api, Client};
use temps_wire::proto::{Accepted, Deployment, StatusRequest};
use temps_wire::wording::{commit, releases};

use crate::exit::{Code, Failure};
use crate::outcome::{self, WaitOptions, WaitUntil};
use crate::screen::{Screen, escape};
use crate::submit::is_done;
use crate::watch::{self, EventOutput, FollowOptions, wait_for_interrupt};
use crate::{risks, summary};

#[derive(Clone, Debug)]
pub struct Service {
    pub project: String,
    pub environment: String,
    /// `None` if no request was sent for it.
    pub accepted: Option<Accepted>,
}

/// Follows deployments whose order the cluster keeps. The exit code is that of the one that has failed.
pub async fn follow_all(
    screen: &mut Screen,
    client: &Client,
    services: &[Service],
    options: WaitOptions,
) -> Result<Code, Failure> {
    let mut code = Code::Success;
    for service in services {
        // Of those that a failure has stopped, the summary says enough.
        if code != Code::Success
            && deployment_of(client, service).await.is_some_and(|d| d.phase() == Some(Phase::Cancelled))
        {
            continue;
        }
        let result = follow(screen, client, service, options).await;
        match result
            .map_err(|failure| failure.help("the cluster goes on with the other services in their order"))?
        {
            Code::Success => {}
            failed => code = failed,
        }
    }
    finish(screen, client, services, options, code).await
}

/// Follows one service's deployment, if it has started one.
pub async fn follow(
    screen: &mut Screen,
    client: &Client,
    service: &Service,
    options: WaitOptions,
) -> Result<Code, Failure> {
    let Service { project, environment, accepted: Some(accepted) } = service else {
        return Ok(Code::Success);
    };
    if options.until == WaitUntil::Accepted || is_done(client, accepted).await {
        return Ok(Code::Success);
    }
    screen.note(&format!("\n{project} ({environment})"));
    if !screen.is_json() || options.json_events {
        return outcome::wait(screen, client, accepted, options, None).await;
    }
    // The only object on stdout is the summary.
    let options = FollowOptions {
        number: accepted.deployment,
        mode: EventOutput::Progress,
        timeout: options.timeout,
        until_live: options.until == WaitUntil::Live,
        show_build_log: true,
        site: None,
    };
    let phase = watch::follow(client, screen, options, wait_for_interrupt())
        .await?
        .deployment
        .and_then(|d| d.phase());
    Ok(if phase == Some(Phase::Watching) {
        Code::Success
    } else {
        phase.and_then(Code::from_phase).unwrap_or(Code::Other)
    })
}

/// Prints what each service runs now. Returns `code`, unless a deployment has failed since it went live.
pub async fn finish(
    screen: &mut Screen,
    client: &Client,
    services: &[Service],
    options: WaitOptions,
    mut code: Code,
) -> Result<Code, Failure> {
    let (mut lines, mut values) = (Vec::new(), Vec::new());
    let width = services.iter().map(|service| service.project.len()).max().unwrap_or_default();
    for service @ Service { project, environment, accepted } in services {
        let request = StatusRequest { project: project.clone(), environment: environment.clone() };
        let status = client.send(&request, Api::status).await?.environments.pop().unwrap_or_default();
        let no_change = accepted.as_ref().is_some_and(|accepted| accepted.no_change);
        let deployment = deployment_of(client, service)
            .await
            .filter(|d| !no_change || d.phase() != Some(Phase::Succeeded));
        let outcome = match &deployment {
            Some(d) => format!("#{} {}", d.number, summary::format_phase(d).replace('_', " ")),
            None if no_change => "unchanged".to_owned(),
            None => "not started".to_owned(),
        };
        if code == Code::Success {
            let phase = deployment.as_ref().and_then(Deployment::phase);
            code = if phase == Some(Phase::Reverting) {
                Code::RolledBack
            } else {
                phase.and_then(Code::from_phase).unwrap_or(code)
            };
        }
        let commit = status
            .commit
            .as_ref()
            .map(|live| format!(" {}", commit::format_summary(live)))
            .unwrap_or_default();
        let live = releases::serving(&status).unwrap_or_else(|| "nothing".to_owned());
        lines.push(escape(&format!("{project:width$} ({environment})  {outcome:<16} runs {live}{commit}")));
        values.push(json!({
            "project": project,
            "environment": environment,
            "no_change": no_change,
            "deployment": accepted.as_ref().map(|accepted| accepted.deployment),
            "phase": deployment.as_ref().map(|d| &d.phase),
            "reason": deployment.as_ref().map(|d| &d.reason).filter(|reason| !reason.is_empty()),
            "live_release": status.release,
            "live_commit": status.commit.map(|commit| commit.hash),
        }));
        if no_change {
            risks::warn_if_stopped(screen, client, project, environment).await;
        } else if deployment.is_some_and(|d| d.phase() == Some(Phase::Succeeded)) {
            risks::warn_about_risks(screen, client, project, environment).await;
        }
    }
    if !screen.is_json() {
        screen.note("");
        screen.print(&lines.join("\n"))?;
    } else if !options.json_events {
        screen.print_json(&json!({ "services": values }))?;
    }
    Ok(code)
}

async fn deployment_of(client: &Client, service: &Service) -> Option<Deployment> {
    watch::get_deployment(client, service.accepted.as_ref()?.deployment).await.ok()?.deployment
}
