//! The heading and the subheading of the home page.

use temps_core::problems::{Problem, ProblemKind};
use temps_wire::proto::Condition;

use super::row::{EnvironmentCondition, EnvironmentRow};

/// Returns the headline of a node whose state may be out of date because of `problem`.
pub(super) fn of_stale_state(problem: &Problem) -> (String, String) {
    let (first, rest) = problem.text.split_at_checked(1).unwrap_or_default();
    ("The state of the applications is unknown".to_owned(), format!("{}{rest}.", first.to_uppercase()))
}

/// Returns the headline with the most urgent status first. `other_problems` are those that belong to no row.
pub(super) fn of_environments(rows: &[EnvironmentRow], other_problems: &[&Condition]) -> (String, String) {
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
    for row in rows_with_condition(EnvironmentCondition::Maintenance) {
        sentences.push(format!("{} is in maintenance mode", row.name()));
    }
    for row in rows_with_condition(EnvironmentCondition::ScaledToZero) {
        sentences.push(format!("{} is scaled to 0 instances", row.name()));
    }
    for row in rows_with_condition(EnvironmentCondition::RolledBack) {
        let has_failed = row.last_deployment.as_ref().is_some_and(|(status, ..)| status.icon == "bad");
        let outcome = if has_failed { "failed to deploy" } else { "was rolled back" };
        sentences.push(format!("{} {outcome} {}", row.name(), row.last_deployed_ago()));
    }
    for problem in other_problems {
        let sentence = match problem.kind() {
            Some(ProblemKind::NodeLost) => problem.text.clone(),
            _ => format!("{} needs attention", problem.subject),
        };
        if !sentences.contains(&sentence) {
            sentences.push(sentence);
        }
    }
    for row in rows_with_condition(EnvironmentCondition::MissingInstances) {
        sentences.push(format!("{} is running {} of {} instances", row.name(), row.serving, row.desired));
    }
    let deploying_rows = rows_with_condition(EnvironmentCondition::Deploying);
    match &deploying_rows[..] {
        [] => {}
        [row] => sentences.push(format!("{} is being deployed", row.name())),
        rows => sentences.push(format!("{} environments are being deployed", rows.len())),
    }
    match &rows_with_condition(EnvironmentCondition::Stopped)[..] {
        [] => {}
        [row] => sentences.push(format!("{} is stopped", row.name())),
        rows => sentences.push(format!("{} environments are stopped", rows.len())),
    }
    match &rows_with_condition(EnvironmentCondition::Healthy)[..] {
        [] => {}
        [row] => sentences.push(format!("{} is running normally", row.name())),
        healthy => {
            let all = if healthy.len() == rows.len() { "All " } else { "" };
            sentences.push(format!("{all}{} environments are running normally", healthy.len()));
        }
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
        _ => [&details[..3], &["The list below and the Problems page have the rest.".to_owned()]].concat(),
    };
    (heading, visible_details.join(" "))
}

#[cfg(test)]
mod tests {
    use temps_wire::proto::{Condition, Deployment, EnvironmentStatus, Maintenance, ProcessStatus};

    use super::{EnvironmentCondition, EnvironmentRow, of_environments};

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
            let lost = |name| Condition {
                kind: "node_lost".to_owned(),
                text: format!("node {name} is lost"),
                ..Condition::default()
            };
            let problems: Vec<_> = lost_nodes.iter().map(lost).collect();
            let (heading, subheading) = of_environments(&rows, &problems.iter().collect::<Vec<_>>());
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
            "shop was rolled back 1 min ago | api is being deployed. 2 environments are running normally."
        );
        assert_eq!(
            summarize(vec![row("shop", "succeeded", 0), healthy_row("blog")], &["n3"]),
            "shop is down | node n3 is lost. blog is running normally."
        );
        assert_eq!(summarize(vec![row("shop", "succeeded", 1)], &[]), "shop is running 1 of 3 instances | ");
    }

    #[test]
    fn environment_that_serves_no_visitors_is_not_running_normally() {
        let check = |change: fn(&mut EnvironmentStatus), heading: &str, note: &str| {
            let mut env = row("shop", "succeeded", 3).env;
            env.hosts = vec!["shop.example.com".to_owned()];
            change(&mut env);
            let shop = EnvironmentRow::new(env, &[], None, (0, NOW), NOW);
            assert_eq!(shop.note, format!("{note}: requests get a 503 response"));
            assert_eq!(shop.last_deployment.as_ref().unwrap().0.text, "r2");
            let rows = [shop, row("api", "succeeded", 3), row("blog", "succeeded", 3)];
            let expected = (heading.to_owned(), "2 environments are running normally.".to_owned());
            assert_eq!(of_environments(&rows, &[]), expected);
        };
        check(
            |env| env.maintenance = Some(Maintenance::default()),
            "shop is in maintenance mode",
            "In maintenance mode",
        );
        check(|env| env.processes[0].wanted = 0, "shop is scaled to 0 instances", "Scaled to 0 instances");
        check(
            |env| {
                env.processes.push(ProcessStatus { name: "worker".to_owned(), ..env.processes[0].clone() });
                env.processes[0].wanted = 0;
            },
            "shop is scaled to 0 instances",
            "Scaled to 0 instances",
        );
        check(
            |env| (env.standing, env.processes[0].wanted) = ("stopped".to_owned(), 0),
            "shop is stopped",
            "Stopped",
        );
    }

    #[test]
    fn problem_outside_the_environments_comes_before_their_health() {
        let problem = Condition { subject: "database orders".to_owned(), ..Condition::default() };
        let (heading, subheading) = of_environments(&[row("shop", "succeeded", 3)], &[&problem, &problem]);
        assert_eq!([heading, subheading], ["database orders needs attention", "shop is running normally."]);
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
