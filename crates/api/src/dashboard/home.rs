//! The home page: the status of every environment and the results of recent deployments.

use std::collections::BTreeMap;

use askama::Template;
use axum::extract::Query;
use serde::Deserialize;
use temps_core::model::Phase;
use temps_core::problems::ProblemKind;
use temps_wire::proto::{
    Condition, Deployment, EnvironmentStatus, GetTrafficRequest, ListDeploymentsRequest, ListProjectsRequest,
    StatusRequest, TrafficOfEnvironment,
};
use temps_wire::states::{InstanceState, Standing};

use super::format::StatusLabel;
use super::layout::Layout;
use super::rollout::Progress;
use super::session::Session;
use super::sparkline::Sparkline;
use super::track_record::{DeploymentHistory, MAX_SUMMARIZED_DEPLOYMENTS};
use super::{PageResult, format, render};
use crate::operations::Operations;

/// Maximum number of environments listed by default.
const MAX_ROWS: usize = 60;
const SEARCH_MIN_ROWS: usize = 12;
/// How long an environment stays at the top of the list after a failed or rolled-back deployment, in
/// milliseconds.
const RECENT_FAILURE_WINDOW_MS: u64 = 86_400_000;

#[derive(Template)]
#[template(path = "home.html")]
struct HomePage {
    layout: Layout,
    heading: String,
    subheading: String,
    rows: Vec<EnvironmentRow>,
    /// Projects without any deployment yet.
    empty_projects: Vec<String>,
    record: Option<DeploymentHistory>,
    search: String,
    /// Total number of rows, including hidden rows.
    total: usize,
    hidden_count: usize,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct HomeQuery {
    q: String,
    all: String,
}

/// An environment's condition, ordered from most to least urgent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum EnvironmentCondition {
    Down,
    /// The environment has a problem other than missing instances.
    Blocked,
    RolledBack,
    MissingInstances,
    Deploying,
    Healthy,
    /// Stopped, asleep or without a release.
    Inactive,
}

/// One environment in the home page's list.
struct EnvironmentRow {
    env: EnvironmentStatus,
    condition: EnvironmentCondition,
    /// The latest deployment's status, number and relative time.
    last_deployment: Option<(StatusLabel, u64, String)>,
    note: String,
    /// Rollout progress, while instances are being replaced.
    progress: Option<Progress>,
    sparkline: Option<Sparkline>,
    serving: u32,
    desired: u32,
}

impl EnvironmentRow {
    fn new(
        env: EnvironmentStatus,
        problems: &[&Condition],
        traffic: Option<&TrafficOfEnvironment>,
        (from, to): (u64, u64),
        now: u64,
    ) -> Self {
        let (serving, desired) =
            env.processes.iter().fold((0, 0), |(a, b), p| (a + p.serving.min(p.wanted), b + p.wanted));
        let latest_deployment = env.live.as_ref().or(env.last.as_ref());
        let has_failed = |d: &Deployment| matches!(d.phase(), Some(Phase::RolledBack | Phase::Failed));
        let is_recent =
            |d: &Deployment| d.ended_ms.is_some_and(|at| now.saturating_sub(at) < RECENT_FAILURE_WINDOW_MS);
        let should_be_serving = env.standing() == Some(Standing::Open) && env.release.is_some();
        let has = |kind| problems.iter().any(|problem| problem.kind() == Some(kind));
        let first_problem =
            problems.iter().find(|problem| problem.kind() != Some(ProblemKind::InstancesMissing));
        // Check the instance counts as well as `problems`. No problems are reported for previews, but a
        // preview with no serving instance must still show as down.
        let serves_nothing = should_be_serving && desired > 0 && serving == 0;
        let condition = match latest_deployment {
            _ if has(ProblemKind::AppDown) || serves_nothing => EnvironmentCondition::Down,
            _ if first_problem.is_some() => EnvironmentCondition::Blocked,
            Some(d) if env.live.is_none() && has_failed(d) && is_recent(d) => {
                EnvironmentCondition::RolledBack
            }
            _ if has(ProblemKind::InstancesMissing) => EnvironmentCondition::MissingInstances,
            _ if env.live.is_some() => EnvironmentCondition::Deploying,
            _ if should_be_serving => EnvironmentCondition::Healthy,
            _ => EnvironmentCondition::Inactive,
        };
        let last_deployment = latest_deployment.map(|d| {
            let mut status = format::deployment_status(d);
            if d.phase() == Some(Phase::Succeeded) && env.release == Some(d.release) {
                status.text = format!("r{} is live", d.release);
            }
            (status, d.number, format::ago(d.ended_ms.unwrap_or(d.created_ms), now))
        });
        let progress = env.live.as_ref().filter(|d| d.phase() == Some(Phase::Stepping)).map(|d| {
            let serving_count = env
                .instances
                .iter()
                .filter(|i| i.release == d.release && i.state() == Some(InstanceState::Serving))
                .count();
            let starting_count = env
                .instances
                .iter()
                .filter(|i| i.release == d.release && i.state() == Some(InstanceState::Starting))
                .count();
            let (done, starting) = (serving_count as u64, starting_count as u64);
            Progress { done, starting, desired: u64::from(desired).max(done), remaining_ms: None }
        });
        let note = Self::status_note(&env, first_problem.copied(), latest_deployment);
        let sparkline =
            traffic.filter(|t| !t.minutes.is_empty()).map(|t| Sparkline::new(&t.minutes, from, to, now));
        Self { condition, last_deployment, note, progress, sparkline, serving, desired, env }
    }

    /// Returns the note shown below the latest deployment.
    fn status_note(
        env: &EnvironmentStatus,
        problem: Option<&Condition>,
        latest_deployment: Option<&Deployment>,
    ) -> String {
        if env.maintenance.is_some() {
            return "In maintenance mode: visitors get status 503".to_owned();
        }
        if let Some(problem) = problem {
            return problem.text.clone();
        }
        match (env.standing(), latest_deployment) {
            (Some(Standing::Stopped), _) => "Stopped: visitors get status 503".to_owned(),
            (Some(Standing::Asleep), _) => "Asleep until the next request".to_owned(),
            (Some(Standing::Removing), _) => "Being removed".to_owned(),
            (_, Some(d)) if !d.ended => d.waits.clone(),
            (_, Some(d)) if matches!(d.phase(), Some(Phase::RolledBack | Phase::Failed)) => match env.release
            {
                Some(release) => {
                    format!("{} r{release} is live", with_trailing_period(first_clause(&d.reason)))
                        .trim()
                        .to_owned()
                }
                None => with_trailing_period(first_clause(&d.reason)),
            },
            (_, Some(Deployment { requests: Some(requests @ 1..), platform_caused: Some(failed), .. })) => {
                format!(
                    "{} of {} requests failed because of Temps",
                    format::thousands(*failed),
                    format::thousands(*requests)
                )
            }
            _ => String::new(),
        }
    }

    /// Returns the display name: `shop` for production, and for example `shop (staging)` for other
    /// environments.
    fn name(&self) -> String {
        match self.env.environment.as_str() {
            "production" => self.env.project.clone(),
            other => format!("{} ({other})", self.env.project),
        }
    }

    /// Describes why the environment runs no instances.
    fn inactive_reason(&self) -> &'static str {
        match self.env.standing() {
            Some(Standing::Stopped) => "is stopped",
            Some(Standing::Asleep) => "is asleep until the next request",
            Some(Standing::Removing) => "is being removed",
            _ => "has no release yet",
        }
    }

    fn last_deployed_ago(&self) -> &str {
        self.last_deployment.as_ref().map_or("", |(.., ago)| ago)
    }

    /// Returns the first host that is not a wildcard.
    fn host(&self) -> Option<&str> {
        self.env.hosts.iter().map(String::as_str).find(|host| !host.contains('*'))
    }
}

/// Returns the first clause of a status reason. The deployment page shows the full reason.
fn first_clause(reason: &str) -> &str {
    reason.split([';', ',']).next().unwrap_or(reason)
}

/// Appends a full stop unless the text is empty or already ends with one.
fn with_trailing_period(text: &str) -> String {
    match text {
        "" => String::new(),
        text if text.ends_with('.') => text.to_owned(),
        text => format!("{text}."),
    }
}

/// Returns the page's heading and subheading, with the most urgent status first.
fn headline(rows: &[EnvironmentRow], lost_nodes: &[String]) -> (String, String) {
    let rows_with_condition = |condition: EnvironmentCondition| {
        rows.iter().filter(|row| row.condition == condition).collect::<Vec<_>>()
    };
    let mut sentences = Vec::new();
    for row in rows_with_condition(EnvironmentCondition::Down) {
        sentences.push(format!("{} is down", row.name()));
    }
    for row in rows_with_condition(EnvironmentCondition::Blocked) {
        sentences.push(format!("{} needs attention", row.name()));
    }
    for row in rows_with_condition(EnvironmentCondition::RolledBack) {
        let has_failed = row.last_deployment.as_ref().is_some_and(|(status, ..)| status.icon == "bad");
        let outcome = if has_failed { "failed to deploy" } else { "was rolled back" };
        sentences.push(format!("{} {outcome} {}", row.name(), row.last_deployed_ago()));
    }
    sentences.extend(lost_nodes.iter().map(|node| format!("{node} is lost")));
    for row in rows_with_condition(EnvironmentCondition::MissingInstances) {
        sentences.push(format!("{} is running {} of {} instances", row.name(), row.serving, row.desired));
    }
    let deploying_rows = rows_with_condition(EnvironmentCondition::Deploying);
    match &deploying_rows[..] {
        [] => {}
        [row] => sentences.push(format!("{} is being deployed", row.name())),
        rows => sentences.push(format!("{} environments are being deployed", rows.len())),
    }
    let nothing_to_report = sentences.is_empty();
    match &rows_with_condition(EnvironmentCondition::Healthy)[..] {
        [] => {}
        [row] if nothing_to_report => sentences.push(format!("{} is running normally", row.name())),
        [_] => sentences.push("The other environment is running normally".to_owned()),
        rows if nothing_to_report => {
            sentences.push(format!("All {} environments are running normally", rows.len()))
        }
        rows => sentences.push(format!("The other {} environments are running normally", rows.len())),
    }
    match &rows_with_condition(EnvironmentCondition::Inactive)[..] {
        [] => {}
        [row] => sentences.push(format!("{} {}", row.name(), row.inactive_reason())),
        rows if rows.iter().all(|row| row.env.release.is_none()) => {
            sentences.push(format!("{} environments have no release yet", rows.len()))
        }
        rows => sentences.push(format!("{} environments are not running", rows.len())),
    }
    let mut sentences = sentences.into_iter();
    let heading = sentences.next().unwrap_or_else(|| "Nothing is deployed yet".to_owned());
    let details: Vec<_> = sentences.map(|text| format!("{text}.")).collect();
    let visible_details = match details.len() {
        0..=4 => details,
        n => [&details[..3], &[format!("{} more are listed below.", n - 3)]].concat(),
    };
    (heading, visible_details.join(" "))
}

pub(super) async fn home_page(Query(query): Query<HomeQuery>, session: Session) -> PageResult {
    let (context, caller) = (&session.context, || session.caller.clone());
    let status = Operations::status(context, caller(), StatusRequest::default()).await?;
    let traffic = Operations::get_traffic(context, caller(), GetTrafficRequest {}).await?;
    let limit = u32::try_from(MAX_SUMMARIZED_DEPLOYMENTS).unwrap_or(u32::MAX);
    let request = ListDeploymentsRequest { limit, ..ListDeploymentsRequest::default() };
    let record = DeploymentHistory::from_deployments(
        &Operations::list_deployments(context, caller(), request).await?.deployments,
    );
    let mut empty_projects =
        Operations::list_projects(context, caller(), ListProjectsRequest {}).await?.names;
    empty_projects.retain(|name| status.environments.iter().all(|e| e.project != *name));
    empty_projects.retain(|name| temps_core::databases::find(&context.ledger.state(), name).is_none());

    let traffic_by_env: BTreeMap<_, _> =
        traffic.environments.iter().map(|t| ((t.project.as_str(), t.environment.as_str()), t)).collect();
    let (now, span) = (temps_ledger::wall_clock(), (traffic.from_ms, traffic.to_ms));
    let mut problems = BTreeMap::<_, Vec<_>>::new();
    for problem in status.conditions.iter().filter(|condition| condition.is_problem()) {
        problems.entry((problem.project.clone(), problem.environment.clone())).or_default().push(problem);
    }
    let to_row = |e: EnvironmentStatus| {
        let traffic = traffic_by_env.get(&(e.project.as_str(), e.environment.as_str())).copied();
        let problems = problems.remove(&(e.project.clone(), e.environment.clone())).unwrap_or_default();
        EnvironmentRow::new(e, &problems, traffic, span, now)
    };
    let mut rows: Vec<_> = status.environments.into_iter().map(to_row).collect();
    rows.sort_by(|a, b| {
        let sort_key =
            |row: &EnvironmentRow| (row.condition, row.env.project.clone(), row.env.environment.clone());
        sort_key(a).cmp(&sort_key(b))
    });
    let layout = Layout::new(&session, "/").await;
    let (heading, subheading) = headline(&rows, &layout.lost_node_names());
    let total = rows.len() + empty_projects.len();
    let search = query.q.trim().to_lowercase();
    if !search.is_empty() {
        rows.retain(|row| format!("{} / {}", row.env.project, row.env.environment).contains(&search));
        empty_projects.retain(|name| name.contains(&search));
    }
    let max_rows = if query.all.is_empty() { MAX_ROWS } else { usize::MAX };
    let hidden_count = (rows.len() + empty_projects.len()).saturating_sub(max_rows);
    rows.truncate(max_rows);
    empty_projects.truncate(max_rows - rows.len());
    render(&HomePage {
        layout,
        heading,
        subheading,
        rows,
        empty_projects,
        record,
        search,
        total,
        hidden_count,
    })
}

#[cfg(test)]
mod tests {
    use temps_wire::proto::{Condition, Deployment, EnvironmentStatus, ProcessStatus};

    use super::{EnvironmentCondition, EnvironmentRow, headline};

    const NOW: u64 = 10_000_000;

    fn row(project: &str, phase: &str, serving: u32) -> EnvironmentRow {
        let ended = !matches!(phase, "stepping");
        let deployment = Deployment {
            release: 2,
            phase: phase.to_owned(),
            ended,
            ended_ms: ended.then_some(NOW - 60_000),
            created_ms: NOW - 90_000,
            reason: "r2 answered 500 to 39 of 102 requests".to_owned(),
            ..Deployment::default()
        };
        let (live, last) = if ended { (None, Some(deployment)) } else { (Some(deployment), None) };
        let env = EnvironmentStatus {
            project: project.to_owned(),
            environment: "production".to_owned(),
            release: Some(if phase == "succeeded" { 2 } else { 1 }),
            standing: "open".to_owned(),
            processes: vec![ProcessStatus { name: "web".to_owned(), wanted: 3, serving, file: None }],
            live,
            last,
            ..EnvironmentStatus::default()
        };
        let missing = Condition { kind: "instances_missing".to_owned(), ..Condition::default() };
        EnvironmentRow::new(env, (serving < 3).then_some(&missing).as_slice(), None, (0, NOW), NOW)
    }

    #[test]
    fn heading_shows_most_urgent_status() {
        let summarize = |rows: Vec<EnvironmentRow>, lost_nodes: &[&str]| {
            let lost_nodes: Vec<_> = lost_nodes.iter().map(|name| (*name).to_owned()).collect();
            let (heading, subheading) = headline(&rows, &lost_nodes);
            format!("{heading} | {subheading}")
        };
        let healthy_row = |name| row(name, "succeeded", 3);
        assert_eq!(summarize(vec![], &[]), "Nothing is deployed yet | ");
        assert_eq!(summarize(vec![healthy_row("shop")], &[]), "shop is running normally | ");
        assert_eq!(
            summarize(vec![healthy_row("shop"), healthy_row("api")], &[]),
            "All 2 environments are running normally | "
        );
        assert_eq!(
            summarize(
                vec![
                    row("shop", "rolled_back", 3),
                    row("api", "stepping", 3),
                    healthy_row("blog"),
                    healthy_row("mail")
                ],
                &[]
            ),
            "shop was rolled back 1 min ago | api is being deployed. The other 2 environments are running normally."
        );
        assert_eq!(
            summarize(vec![row("shop", "succeeded", 0), healthy_row("blog")], &["n3"]),
            "shop is down | n3 is lost. The other environment is running normally."
        );
        assert_eq!(summarize(vec![row("shop", "succeeded", 1)], &[]), "shop is running 1 of 3 instances | ");
    }

    #[test]
    fn row_shows_result_of_last_deployment() {
        let rolled_back_row = row("shop", "rolled_back", 3);
        assert_eq!(rolled_back_row.condition, EnvironmentCondition::RolledBack);
        assert_eq!(rolled_back_row.note, "r2 answered 500 to 39 of 102 requests. r1 is live");
        let (status, _, ago) = rolled_back_row.last_deployment.unwrap();
        assert_eq!((status.text.as_str(), ago.as_str()), ("r2 rolled back", "1 min ago"));
        assert_eq!(row("shop", "succeeded", 3).last_deployment.unwrap().0.text, "r2 is live");
    }
}
