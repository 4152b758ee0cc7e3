//! `temps deployments redeploy`: deploys the source of an earlier deployment again.

use temps_core::version::FORMAT_0_17;
use temps_deploy::outcome::report_no_change;
use temps_deploy::risks;
use temps_wire::client::Api;
use temps_wire::proto::{GetDeploymentRequest, RedeployRequest};

use super::super::{Console, parse_deployment_number, versions};
use super::{NoRollbackArgs, WaitArgs, wait_for_deployment};
use crate::exit::{Code, Failure};
use crate::settings::ConfirmArgs;

#[derive(Clone, Copy, Debug, clap::Args)]
#[command(
    after_help = "Examples:\n  temps deployments redeploy 42\n  temps deployments redeploy 42 -y --detach\n  temps deployments redeploy 42 --rebuild\n\n\
    Deploys the same bundle or image with the current settings and variables. All instances are\n\
    replaced as in any deployment, so a redeploy also restarts them without downtime. The release\n\
    command runs again. Without --rebuild, nothing is built as long as the cluster still stores the artifact.\n\n\
    Exit codes are the same as for `temps deployments watch`."
)]
pub struct RedeployArgs {
    /// The deployment number
    #[arg(value_name = "ID", value_parser = parse_deployment_number)]
    number: u64,
    /// Build again with current base images and no cache. For a prebuilt image, pull its tag again
    #[arg(long)]
    rebuild: bool,
    #[command(flatten)]
    consent: ConfirmArgs,
    #[command(flatten)]
    waiting: WaitArgs,
    #[command(flatten)]
    no_rollback: NoRollbackArgs,
}

pub(super) async fn run(console: &mut Console, args: RedeployArgs) -> Result<Code, Failure> {
    let (deployment, rebuild) = (args.number, args.rebuild);
    if rebuild {
        versions::require(console, FORMAT_0_17, "--rebuild").await?;
    }
    let no_rollback = args.no_rollback.checked(console).await?;
    let confirm_mode = console.settings.confirm_mode(args.consent);
    let client = console.client()?;
    console.screen.confirm(&format!("Deploy the source of deployment #{deployment} again?"), confirm_mode)?;
    let accepted = client.send(&RedeployRequest { deployment, rebuild, no_rollback }, Api::redeploy).await?;
    let request = GetDeploymentRequest { number: accepted.deployment };
    let fetch =
        async || client.send(&request, Api::get_deployment).await.map(|d| d.deployment.unwrap_or_default());
    if rebuild && accepted.no_change {
        let live = fetch().await?;
        console.screen.note("The tag still names the same image.");
        return report_no_change(&mut console.screen, &accepted, &live.project, &live.environment);
    }
    let code = wait_for_deployment(console, &accepted, args.waiting).await?;
    if code == Code::Success
        && let Ok(done) = fetch().await
    {
        risks::warn_about_risks(&mut console.screen, &client, &done.project, &done.environment).await;
    }
    Ok(code)
}
