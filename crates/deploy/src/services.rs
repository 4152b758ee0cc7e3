//! Deploys several services in order, or builds that another environment has made.
//!
//! Nothing is sent until the cluster has compared every request. From then on, the cluster keeps the order, and this
//! module only watches.

mod report;

use temps_wire::client::{Api, Client};
use temps_wire::proto::{CancelRequest, Comparison, DeployRequest, Turn};

pub use self::report::{Service, finish, follow, follow_all};
use crate::exit::Failure;
use crate::job::{DeployJob, PRODUCTION};
use crate::review::Review;
use crate::screen::{ConfirmMode, Screen, escape};
use crate::submit::{self, PreparedSource, SubmitOptions, unknown_outcome_error, until_interrupted};
use crate::versions;
use crate::watch::wait_for_interrupt;

/// What to deploy to one environment.
#[derive(Debug)]
pub enum Input {
    Directory(Box<DeployJob>),
    /// A request with `from`.
    Build(Box<DeployRequest>),
}

/// A request that the cluster has compared.
#[derive(Debug)]
pub struct Checked {
    request: DeployRequest,
    review: Review,
    upload: Option<(Box<DeployJob>, PreparedSource)>,
}

impl Checked {
    #[must_use]
    pub fn comparison(&self) -> Option<&Comparison> {
        self.review.comparison()
    }
}

/// Packs the directories and shows what each request would change. Fails if any would be refused.
pub async fn check(
    screen: &mut Screen,
    client: &Client,
    inputs: Vec<Input>,
    options: SubmitOptions<'_>,
    until_live: bool,
) -> Result<Vec<Checked>, Failure> {
    let turn = (inputs.len() > 1).then(|| Turn { until_live, ..Turn::default() });
    versions::require(client, if turn.is_some() { "deploying several services" } else { "--from" }).await?;
    let mut all = Vec::new();
    for input in inputs {
        let (request, upload) = match input {
            Input::Directory(mut job) => {
                screen.note(&format!("Preparing {}", job.project));
                let prepared = submit::prepare(screen, client, &mut job).await?;
                (job.request(&prepared.source), Some((job, prepared)))
            }
            Input::Build(request) => (*request, None),
        };
        let (supersede, no_rollback) = (options.supersede, options.no_rollback);
        let mut request = DeployRequest { supersede, no_rollback, turn: turn.clone(), ..request };
        let comparison = client
            .send(&request, Api::compare_deploy)
            .await
            .map_err(|error| about(&request, error.into()))?;
        // The other environment may get a newer release before the request is sent.
        if let Some(number) = comparison.build_of {
            request.from = format!("#{number}");
        }
        let review = Review::show(screen, Ok(comparison), options.accept_by)
            .map_err(|failure| about(&request, failure))?;
        all.push(Checked { request, review, upload });
    }
    Ok(all)
}

/// Asks once, uploads the sources, and returns once the cluster has accepted all deployments.
pub async fn submit(
    screen: &mut Screen,
    client: &Client,
    mut all: Vec<Checked>,
    options: SubmitOptions<'_>,
) -> Result<Vec<Service>, Failure> {
    let is_production = all.iter().any(|checked| checked.request.environment == PRODUCTION);
    if is_production && options.confirm_mode == ConfirmMode::Prompt {
        let names: Vec<_> = all.iter().map(|checked| checked.request.project.as_str()).collect();
        screen.confirm(
            &escape(&format!("Deploy {} to {PRODUCTION}?", names.join(", then "))),
            ConfirmMode::Prompt,
        )?;
        for checked in &mut all {
            checked.request.seen = checked.comparison().map(|shown| shown.newest_deployment);
        }
    }
    for Checked { request, upload, .. } in &mut all {
        if let Some((job, prepared)) = upload.take() {
            let upload = submit::upload(screen, client, &job, prepared, options.database_timeout);
            request.upload_ms = until_interrupted(upload).await?;
        }
    }
    tokio::select! {
        biased;
        () = wait_for_interrupt() => Err(unknown_outcome_error()),
        services = send(screen, client, all, options.idempotency_key) => services,
    }
}

async fn send(
    screen: &mut Screen,
    client: &Client,
    all: Vec<Checked>,
    key: &str,
) -> Result<Vec<Service>, Failure> {
    let (count, mut services) = (all.len(), Vec::<Service>::new());
    for Checked { mut request, review, .. } in all {
        if let Some(turn) = &mut request.turn {
            turn.after =
                services.iter().flat_map(|service| &service.accepted).map(|a| a.deployment).collect();
            turn.has_more = services.len() + 1 < count;
        }
        let accepted = match client.send_with_key(key, &request, Api::deploy).await {
            Ok(accepted) => accepted,
            Err(error) => return Err(withdraw(client, &services, about(&request, error.into())).await),
        };
        review.finish(screen, &accepted);
        services.push(Service {
            project: request.project,
            environment: request.environment,
            accepted: Some(accepted),
        });
    }
    Ok(services)
}

/// Cancels the deployments that wait for a request which has failed.
async fn withdraw(client: &Client, services: &[Service], failure: Failure) -> Failure {
    let Some(first) =
        services.iter().flat_map(|service| &service.accepted).find(|accepted| !accepted.no_change)
    else {
        return failure;
    };
    // That cancels the others too.
    match client.send(&CancelRequest { deployment: first.deployment, seen: None }, Api::cancel).await {
        Ok(_) => failure.help("the deployments of the other services were cancelled"),
        Err(_) => {
            failure.help("see what has become of the other services with  temps deployments list --all")
        }
    }
}

/// Says which of several services a failure is about.
fn about(request: &DeployRequest, failure: Failure) -> Failure {
    match request.turn {
        Some(_) => Failure { message: format!("{}: {}", request.project, failure.message), ..failure },
        None => failure,
    }
}
