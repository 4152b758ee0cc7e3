//! `temps deployments redeploy`: deploys the source of an earlier deployment again.

use temps_deploy::review::{AcceptBy, Review};
use temps_wire::client::Api;
use temps_wire::proto::{Deployment, RedeployRequest};

use super::super::Console;
use super::lookup::DeploymentArgs;
use super::{RepeatArgs, report_or_wait};
use crate::exit::{Code, Failure};
use crate::screen::escape;

#[derive(Clone, Debug, clap::Args)]
#[command(
    after_help = "Examples:\n  temps deployments redeploy 42\n  temps deployments redeploy 42 -y --detach\n  temps deployments redeploy 42 --rebuild\n\n\
    Deploys the same bundle or image with the current settings and variables. All instances are\n\
    replaced as in any deployment, so a redeploy also restarts them without downtime. The release\n\
    command runs again. Without --rebuild, nothing is built as long as the cluster still stores the artifact.\n\n\
    Exit codes are the same as for `temps deployments watch`."
)]
pub struct RedeployArgs {
    #[command(flatten)]
    deployment: DeploymentArgs,
    #[command(flatten)]
    repeat: RepeatArgs,
}

pub(super) async fn run(console: &mut Console, args: RedeployArgs) -> Result<Code, Failure> {
    let rebuild = args.repeat.rebuild;
    let no_rollback = args.repeat.no_rollback.no_rollback;
    let confirm_mode = console.settings.confirm_mode(args.repeat.consent);
    let client = console.client()?;
    let Deployment { number: deployment, project, environment, .. } = args.deployment.find(console).await?.1;
    let mut request =
        RedeployRequest { deployment, rebuild, no_rollback, accept: args.repeat.accept.accept, seen: None };
    let review = Review::show(
        &mut console.screen,
        client.send(&request, Api::compare_redeploy).await,
        AcceptBy::Flag,
    )?;
    let question =
        format!("Deploy the source of deployment #{deployment} to {project} ({environment}) again?");
    request.seen = review.confirm(&mut console.screen, &escape(&question), confirm_mode)?;
    let accepted = client.send(&request, Api::redeploy).await?;
    review.finish(&mut console.screen, &accepted);
    if rebuild && accepted.no_change {
        console.screen.note("The tag still names the same image.");
    }
    report_or_wait(console, &accepted, (&project, &environment), args.repeat.waiting).await
}
