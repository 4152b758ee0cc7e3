//! `temps status`: shows what is running and on which nodes.

use serde_json::{Value, json};
use temps_core::problems::ProblemKind;
use temps_wire::client::Api;
use temps_wire::conditions;
use temps_wire::proto::{Condition, EnvironmentStatus, Node, StatusRequest};
use temps_wire::states::Standing;
use temps_wire::wording::{commit, machine, releases, responses};

use crate::commands::Console;
use crate::commands::deployments::render_instances;
use crate::exit::{Code, Failure};
use crate::screen::escape;
use crate::settings::Filter;
use crate::{json, summary, waits};

#[derive(Clone, Debug, clap::Args)]
#[command(
    after_help = "Shows every project and environment, unless a flag, a variable or ./temps.toml selects one."
)]
pub struct StatusArgs {
    #[command(flatten)]
    filter: Filter,
    /// For monitoring: print only problems, and exit with 9 if there are any (8 if no node is reachable)
    #[arg(long)]
    check: bool,
}

pub(in crate::commands) async fn run(console: &mut Console, args: StatusArgs) -> Result<Code, Failure> {
    let (project, environment) = console.filter(&args.filter)?;
    let request = StatusRequest { project, environment };
    let mut client = console.client()?;
    if args.check {
        // Suppress the client's warning about a missing quorum, because `--check` already lists that as a
        // problem.
        client = client.with_warning_handler(|_| {});
    }
    let response = client.send(&request, Api::status).await?;
    let conditions = &response.conditions;
    let mut problems: Vec<_> = conditions.iter().filter(|c| c.is_problem()).map(|c| c.text.clone()).collect();
    if response.environments.is_empty() && !request.environment.is_empty() {
        problems.push(format!("there is no environment {:?}", request.environment));
    }
    let code = if args.check && !problems.is_empty() { Code::Unhealthy } else { Code::Success };
    if console.screen.is_json() {
        let environments: Vec<_> = response.environments.iter().map(json::environment).collect();
        let nodes: Vec<_> = response.nodes.iter().map(json::node).collect();
        let value = json!({
            "environments": environments,
            "nodes": nodes,
            "problems": problems,
            "warnings": response.warnings,
            "conditions": conditions.iter().map(condition_json).collect::<Vec<_>>(),
        });
        console.screen.print_json(&value)?;
        return Ok(code);
    }
    if args.check {
        // Data that has not reached its destination is no failure, but it is not `ok` either.
        let unsaved = conditions.iter().filter(|c| c.kind() == Some(ProblemKind::NotInDestination));
        let warnings = unsaved.map(|c| format!("warning: {}; see `temps backups`", escape(&c.text)));
        let lines: Vec<_> = problems.iter().map(|problem| escape(problem)).chain(warnings).collect();
        console.screen.print(&if lines.is_empty() { "ok".to_owned() } else { lines.join("\n") })?;
        return Ok(code);
    }
    if response.environments.is_empty() {
        console.screen.note("nothing is deployed");
    }
    let mut sections: Vec<String> = response.environments.iter().map(format_environment).collect();
    sections.extend(response.nodes.iter().map(format_node));
    let is_shown = |kind| kind == ProblemKind::Blocked || conditions::is_implied_by_status(kind);
    let others = conditions.iter().filter(|c| c.is_problem() && !c.kind().is_some_and(is_shown));
    sections.extend(others.map(|problem| format!("problem: {}", escape(&problem.text))));
    if !sections.is_empty() {
        console.screen.print(&sections.join("\n\n"))?;
    }
    for warning in &response.warnings {
        console.screen.warn(&escape(warning));
    }
    Ok(code)
}

fn condition_json(condition: &Condition) -> Value {
    json!({
        "kind": condition.kind,
        "subject": json::text_or_null(&condition.subject),
        "project": json::text_or_null(&condition.project),
        "environment": json::text_or_null(&condition.environment),
        "severity": condition.severity,
        "since_ms": condition.since_ms,
        "text": condition.text,
        "command": json::text_or_null(&condition.command),
    })
}

/// Formats a node in an abnormal state, such as unresponsive or drained.
fn format_node(n: &Node) -> String {
    let noun = if n.instances == 1 { "instance" } else { "instances" };
    let problem = if n.trouble.is_empty() { String::new() } else { format!(": {}", escape(&n.trouble)) };
    let headline =
        format!("node {} is {} ({} {noun}){problem}", escape(&n.name), machine::status(n), n.instances);
    [vec![headline], waits::format_lines(&n.waiting)].concat().join("\n")
}

fn format_environment(e: &EnvironmentStatus) -> String {
    let release = releases::serving(e).unwrap_or_else(|| "no release".to_owned());
    let mut lines = vec![format!("{} ({})  {release}", escape(&e.project), escape(&e.environment))];
    lines
        .extend(e.commit.as_ref().map(|live| format!("  commit: {}", escape(&commit::format_summary(live)))));
    if !e.hosts.is_empty() {
        lines.push(format!("  hosts: {}", escape(&e.hosts.join(", "))));
    } else if e.private {
        lines.push("  private: only linked applications can reach it".to_owned());
    }
    if let Some(reason) = &e.outage {
        lines.push(format!("  down: {}", escape(reason)));
    }
    match e.standing() {
        Some(Standing::Stopped) if e.outage.is_none() => {
            let (project, environment) = (escape(&e.project), escape(&e.environment));
            lines.push(format!(
                "  stopped: requests get a 503 response; start the environment with  temps start -p {project} -e {environment}"
            ));
        }
        Some(Standing::Removing) => lines.push("  being removed".to_owned()),
        _ => {}
    }
    if let Some(maintenance) = &e.maintenance {
        let message = Some(&maintenance.message).filter(|message| !message.is_empty());
        let message = message.map_or_else(String::new, |message| format!(" ({})", escape(message)));
        lines.push(format!("  in maintenance mode: requests get a 503 response{message}"));
    }
    if let Some(deployment) = &e.live {
        let author = escape(&deployment.by);
        lines.push(format!(
            "  {} #{} to {} is {} (by {author})",
            deployment.kind,
            deployment.number,
            releases::name(deployment),
            summary::format_phase(deployment)
        ));
        if !deployment.waits.is_empty() && e.waiting.is_empty() {
            lines.push(format!("  {}", escape(&deployment.waits)));
        }
    }
    for process in &e.processes {
        let configured_count =
            process.file.filter(|count| *count != process.wanted && e.standing() != Some(Standing::Stopped));
        let override_note = configured_count.map_or_else(String::new, |configured_count| {
            let flags = format!("-p {} -e {}", escape(&e.project), escape(&e.environment));
            format!(
                " (scaled manually, temps.toml sets {configured_count}; undo with  temps scale --reset {flags})"
            )
        });
        let (name, serving, wanted) = (escape(&process.name), process.serving, process.wanted);
        lines.push(format!("  {name}: {serving} of {wanted} serving{override_note}"));
    }
    lines.extend(e.risks.iter().map(|risk| format!("  {}", escape(risk))));
    let (reachable_hosts, unreachable_hosts): (Vec<_>, Vec<_>) =
        e.names.iter().partition(|name| name.problem.is_empty());
    if !reachable_hosts.is_empty() {
        let hosts: Vec<_> = reachable_hosts
            .into_iter()
            .map(|name| escape(&responses::host_with_ports(name, &e.project)))
            .collect();
        lines.push(format!("  reaches: {}", hosts.join(", ")));
    }
    for host in unreachable_hosts {
        lines.push(format!("  cannot reach {}: {}", escape(&host.name), escape(&host.problem)));
    }
    if let Some(backoff_message) = &e.pause {
        lines.push(format!("  {}", escape(backoff_message)));
    }
    lines.extend(waits::format_lines(&e.waiting));
    if !e.instances.is_empty() {
        lines.extend(render_instances(&e.instances).lines().map(|line| format!("  {line}")));
    }
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use temps_wire::proto::{Deployment, EnvironmentStatus, HostName, Instance, Maintenance, ProcessStatus};

    use super::format_environment;

    #[test]
    fn formats_environment_status() {
        let status = EnvironmentStatus {
            project: "my-app".to_owned(),
            environment: "production".to_owned(),
            release: Some(6),
            chosen_release: None,
            live: Some(Deployment {
                number: 42,
                kind: "deploy".to_owned(),
                release: 7,
                phase: "stepping".to_owned(),
                paused: "bob".to_owned(),
                by: "ci".to_owned(),
                ..Deployment::default()
            }),
            hosts: vec!["a.test".to_owned(), "b.test".to_owned()],
            maintenance: Some(Maintenance { message: "back soon".to_owned(), retry_after_s: 60 }),
            processes: vec![ProcessStatus { name: "web".to_owned(), wanted: 2, serving: 1, file: Some(5) }],
            standing: "open".to_owned(),
            last: None,
            back_to: None,
            outage: None,
            preview: false,
            commit: None,
            private: false,
            risks: Vec::new(),
            waiting: Vec::new(),
            pause: Some("the next one starts in 9s".to_owned()),
            names: vec![
                HostName {
                    name: "db".to_owned(),
                    project: "my-db".to_owned(),
                    ports: vec![5432],
                    ..HostName::default()
                },
                HostName {
                    name: "mail".to_owned(),
                    problem: "mail is not deployed".to_owned(),
                    ..HostName::default()
                },
            ],
            instances: vec![Instance {
                id: "i3".to_owned(),
                process: "web".to_owned(),
                node: "n1".to_owned(),
                release: 6,
                state: "serving".to_owned(),
                last_check: "200 in 3ms".to_owned(),
                ..Instance::default()
            }],
        };
        assert_eq!(
            format_environment(&status),
            "\
my-app (production)  r6
  hosts: a.test, b.test
  in maintenance mode: requests get a 503 response (back soon)
  deploy #42 to r7 is stepping, paused (by ci)
  web: 1 of 2 serving (scaled manually, temps.toml sets 5; undo with  temps scale --reset -p my-app -e production)
  reaches: db:5432 (my-db)
  cannot reach mail: mail is not deployed
  the next one starts in 9s
  INSTANCE  PROCESS  NODE  RELEASE  STATE    LAST CHECK
  i3        web      n1    r6       serving  200 in 3ms"
        );
    }
}
