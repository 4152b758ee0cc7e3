//! Writes one audit entry for each requested change. Planner decisions and node reports are not audited.

use std::sync::Arc;

use crate::audit::{hash, parse_actor};
use crate::command::{
    Access, AddressCommand, BackupCommand, CaRotation, Command, Entry, JobCommand, Lifecycle, Outcome,
    Reboot, RegistryChange, RepositoryCommand, Resource, SecondFactorCommand, SecretsChange, SettingsChange,
    TaskRequest, VolumeCommand,
};
use crate::model::{
    ActorKind, AuditEntry, AuditOutcome, ClusterState, DeploymentId, Grant, Index, NodeId, RotatedSecrets,
    UserId, short_hash,
};
use crate::routing::domains;
use crate::version::LogFormat;

/// Maximum length of a text field in an audit entry, in characters. Large enough to list all settings.
const MAX_TEXT_CHARS: usize = 2_000;
/// Maximum length of a setting's value in an audit entry, in characters.
const MAX_VALUE_CHARS: usize = 40;
const NO_ROLLBACK: &str = ", without automatic rollback";

struct AuditAction {
    operation: &'static str,
    project: Option<String>,
    object: String,
}

/// An audit entry without its outcome. Built before the command is applied, because the command may delete
/// the resource or actor that the entry names.
pub(in crate::apply) struct AuditDraft {
    kind: ActorKind,
    actor: String,
    actor_id: Option<u64>,
    origin: Option<String>,
    action: AuditAction,
}

pub(in crate::apply) fn draft_entry(state: &ClusterState, entry: &Entry) -> Option<AuditDraft> {
    let mut action = describe_command(state, &entry.command)?;
    if matches!(entry.command, Command::Upgrade) && LogFormat(entry.version).audits_format_switches() {
        action.object = format!("log format {}", entry.version);
    }
    let (actor, origin) = parse_actor(&entry.actor);
    let token_id = state.tokens.values().find(|token| token.name == actor).map(|token| token.id.0);
    let user_id = state.people.find_by_name(actor).map(|user| user.id.0);
    let (kind, actor, actor_id) = match &entry.command {
        Command::AddNode(node) => (ActorKind::Node, node.name.as_str(), None),
        // Look up the user by the one-time code, not by the actor's name. Whoever redeems the setup code can
        // choose any name, and must not be mistaken for an existing user.
        Command::Access(Access::Redeem { code, .. }) => {
            (ActorKind::Person, actor, state.people.find_by_code(code).map(|user| user.id.0))
        }
        _ if token_id.is_some() => (ActorKind::Token, actor, token_id),
        _ if user_id.is_some() => (ActorKind::Person, actor, user_id),
        _ => (ActorKind::Cluster, actor, None),
    };
    let actor_id = actor_id.filter(|_| LogFormat(entry.version).has_audit_shares());
    Some(AuditDraft { kind, actor: sanitize(actor), actor_id, origin: origin.map(sanitize), action })
}

/// Completes the draft with its outcome and appends it to the audit log's hash chain.
pub(in crate::apply) fn record(
    state: &mut ClusterState,
    index: Index,
    request: &Entry,
    draft: AuditDraft,
    outcome: &Outcome,
) {
    // A joining node retries until it is a full member. Record the join only once.
    if matches!((&request.command, outcome), (Command::AddNode(_), Outcome::NoChange(_))) {
        return;
    }
    let AuditDraft { kind, actor, actor_id, origin, action } = draft;
    let AuditAction { operation, project, object } = action;
    let object = match outcome {
        Outcome::Done(Resource::Deployment(id)) if !object.contains('#') => format!("{object} {id}"),
        Outcome::Done(_) | Outcome::NoChange(_) | Outcome::Rejected(_) => object,
    };
    let outcome = match outcome {
        Outcome::Done(_) => AuditOutcome::Done,
        Outcome::NoChange(_) => AuditOutcome::NoChange,
        Outcome::Rejected(rejection) => AuditOutcome::Refused { reason: sanitize(&rejection.to_string()) },
    };
    let mut entry = AuditEntry {
        index,
        wall_time: request.wall_time,
        kind,
        actor,
        actor_id,
        address: origin,
        operation: operation.to_owned(),
        project: project.map(|project| sanitize(&project)),
        object: sanitize(&object),
        outcome,
        hash: String::new(),
    };
    let audit = &mut state.audit;
    entry.hash = hash(audit.entries.values().next_back().map_or(&audit.base_hash, |last| &last.hash), &entry);
    audit.entries.insert(index, Arc::new(entry));
    audit.prune(LogFormat(request.version), request.wall_time);
}

/// Strips control characters, which could affect a terminal, and truncates the text.
fn sanitize(text: &str) -> String {
    if !text.contains(char::is_control) {
        return truncate(text, MAX_TEXT_CHARS);
    }
    truncate(&text.chars().filter(|c| !c.is_control()).collect::<String>(), MAX_TEXT_CHARS)
}

/// Truncates `text` to `max` characters and appends an ellipsis if anything was cut.
fn truncate(text: &str, max: usize) -> String {
    match text.chars().nth(max) {
        Some(_) => text.chars().take(max).chain(" …".chars()).collect(),
        None => text.to_owned(),
    }
}

fn describe_command(state: &ClusterState, command: &Command) -> Option<AuditAction> {
    Some(match command {
        Command::UpdateNode { .. }
        | Command::Certify(_)
        | Command::Plan { .. }
        | Command::Report { .. }
        | Command::Liveness { .. }
        | Command::RecordRefs(_)
        | Command::DatabaseStore { .. }
        | Command::Jobs(JobCommand::Due { .. } | JobCommand::Rewind { .. })
        | Command::Volumes(
            VolumeCommand::Due { .. }
            | VolumeCommand::Finished { .. }
            | VolumeCommand::Found { .. }
            | VolumeCommand::Report { .. }
            | VolumeCommand::KeyApplied { .. }
            | VolumeCommand::KeyFound { .. }
            | VolumeCommand::Pruned { .. }
            | VolumeCommand::Deleted { .. },
        )
        | Command::Problems(_)
        | Command::Notify(_) => return None,
        Command::Access(access) => return self::describe_access(state, access),
        Command::Init { domain, .. } => cluster_action("cluster found", domain.clone()),
        Command::AddNode(node) => cluster_action("node join", node.name.clone()),
        Command::SetRecoveryKey { recipient, .. } => cluster_action("recovery key set", recipient.clone()),
        Command::Upgrade => cluster_action("cluster upgrade", String::new()),
        Command::RotateCa(CaRotation::Begin { .. }) => {
            cluster_action("certificate authority rotate", String::new())
        }
        Command::RotateCa(CaRotation::Finish) => {
            cluster_action("certificate authority rotate", "finish".to_owned())
        }
        Command::Backups(BackupCommand::Attempted { .. } | BackupCommand::Images { .. }) => return None,
        Command::Backups(BackupCommand::AddDestination { name, .. }) => {
            cluster_action("backup place add", name.clone())
        }
        Command::Backups(BackupCommand::RemoveDestination { name }) => {
            cluster_action("backup place remove", name.clone())
        }
        Command::Backups(BackupCommand::Protect { name }) => cluster_action("backup protect", name.clone()),
        Command::Backups(BackupCommand::SaveNow { name }) => cluster_action("backup save", name.clone()),
        Command::DownloadBackup => cluster_action("backup download", String::new()),
        Command::SetRegistry(RegistryChange { host, login }) => {
            cluster_action(if login.is_some() { "registry set" } else { "registry remove" }, host.clone())
        }
        Command::Repositories(request) => return self::describe_repositories(request),
        Command::CreateJoinToken { uses, .. } => {
            cluster_action("join token create", format!("for {uses} machines"))
        }
        Command::CreateToken(token) => {
            cluster_action("token create", describe_grant(&token.name, &token.grant))
        }
        Command::CordonNode { node } => cluster_action("node cordon", node_name(state, *node)),
        Command::UncordonNode { node } => cluster_action("node uncordon", node_name(state, *node)),
        Command::DrainNode { node } => cluster_action("node drain", node_name(state, *node)),
        Command::RemoveNode { node, force } => {
            let name = node_name(state, *node);
            cluster_action("node remove", if *force { format!("{name}, forced") } else { name })
        }
        Command::Reboot(Reboot::Shutdown { .. } | Reboot::End { .. })
        | Command::Addresses(
            AddressCommand::Offer { .. } | AddressCommand::Assign { .. } | AddressCommand::Applied { .. },
        ) => {
            return None;
        }
        Command::Reboot(Reboot::Begin { node, .. }) => cluster_action("node reboot", node_name(state, *node)),
        Command::Addresses(AddressCommand::Add { address, .. }) => {
            cluster_action("address add", address.clone())
        }
        Command::Addresses(AddressCommand::Remove { address }) => {
            cluster_action("address remove", address.clone())
        }
        Command::AddChannel(channel) => cluster_action("notification add", channel.name.clone()),
        Command::ChangeChannel(channel) => cluster_action("notification change", channel.name.clone()),
        Command::RemoveChannel { name } => cluster_action("notification remove", name.clone()),
        Command::TestChannel { name } => cluster_action("notification test", name.clone()),
        Command::SetClusterDomain { name } => cluster_action("cluster domain set", name.clone()),
        Command::ForgetClusterDomain { name } => cluster_action("cluster domain forget", name.clone()),
        Command::SetAcme { acme: None, .. } => cluster_action("acme off", String::new()),
        Command::SetAcme { acme: Some(acme), .. } => cluster_action("acme set", url_host(&acme.directory)),
        Command::CreateProject { name } => project_action("project create", name, name.clone()),
        Command::CreateEnvironment { project, environment } => {
            project_action("environment create", project, target_label(project, environment))
        }
        Command::Deploy { project, environment, no_rollback, .. } => {
            let suffix = if *no_rollback { NO_ROLLBACK } else { "" };
            project_action("deploy", project, target_label(project, environment) + suffix)
        }
        Command::Rollback { project, environment, to, secrets, .. } => {
            let target = to.map_or_else(String::new, |target| format!(" to {}", target.0));
            let suffix = match secrets {
                Some(RotatedSecrets::Keep) => ", keeping rotated secrets",
                Some(RotatedSecrets::Restore) => ", restoring earlier secrets",
                None => "",
            };
            project_action("rollback", project, target_label(project, environment) + &target + suffix)
        }
        Command::Restart { project, environment, no_rollback, .. } => {
            let suffix = if *no_rollback { NO_ROLLBACK } else { "" };
            project_action("restart", project, target_label(project, environment) + suffix)
        }
        Command::Redeploy { deployment, no_rollback, .. } => match deployment_target(state, *deployment) {
            Some((project, label)) => {
                let suffix = if *no_rollback { NO_ROLLBACK } else { "" };
                project_action("redeploy", project, format!("{label} as {}{suffix}", deployment.0))
            }
            None => deployment_action(state, "redeploy", *deployment),
        },
        Command::Cancel { deployment, .. } => deployment_action(state, "deployment cancel", *deployment),
        Command::Pause { deployment, .. } => deployment_action(state, "deployment pause", *deployment),
        Command::Resume { deployment, .. } => deployment_action(state, "deployment resume", *deployment),
        Command::Promote { deployment, .. } => deployment_action(state, "deployment promote", *deployment),
        Command::Scale { project, environment, instances } => {
            let counts: Vec<_> = instances.iter().map(|(process, n)| format!("{process}={n}")).collect();
            project_action(
                "scale",
                project,
                format!("{}: {}", target_label(project, environment), counts.join(" ")),
            )
        }
        Command::Lifecycle(request) => self::describe_lifecycle(request),
        Command::Jobs(JobCommand::Control { project, environment, job, operation }) => project_action(
            operation.audit_name(),
            project,
            format!("{}: {job}", target_label(project, environment)),
        ),
        Command::Volumes(VolumeCommand::Request { project, environment, request }) => {
            let kind = match request {
                TaskRequest::Backup => "volume backup",
                TaskRequest::Restore { .. } => "volume restore",
                TaskRequest::Move { .. } => "volume move",
            };
            project_action(kind, project, target_label(project, environment))
        }
        Command::Volumes(VolumeCommand::Cancel { project, environment }) => {
            project_action("volume cancel", project, target_label(project, environment))
        }
        Command::Volumes(VolumeCommand::Remove { project, volume }) => {
            project_action("volume remove", project, format!("{project}: {volume}"))
        }
        Command::Volumes(VolumeCommand::Adopt { project, volume, .. }) => {
            project_action("volume adopt", project, format!("{project}: {volume}"))
        }
        Command::Volumes(VolumeCommand::RotateKey) => cluster_action("volume key rotate", String::new()),
        Command::Volumes(VolumeCommand::ShowKey) => cluster_action("volume key show", String::new()),
        Command::Database { name, request } => {
            project_action(request.audit_name(), name, format!("{name}{}", request.audit_details()))
        }
        Command::SetVariables { project, environment, set, remove } => {
            let object =
                format!("{}: {}", target_label(project, environment), describe_changes(set.keys(), remove));
            project_action("variables set", project, object)
        }
        Command::SetSecrets(SecretsChange { project, environment, set, remove, retire, withdraw }) => {
            let mut changes = describe_changes(set.keys(), remove);
            for (verb, names) in [("retire", retire), ("withdraw", withdraw)] {
                for name in names {
                    let separator = if changes.is_empty() { "" } else { ", " };
                    changes.push_str(&format!("{separator}{verb} {name}"));
                }
            }
            let object = format!("{}: {changes}", target_label(project, environment));
            project_action("secrets set", project, object)
        }
        Command::SetSettings(SettingsChange { project, environment, set, unset }) => {
            let set_texts = set.0.iter().map(|(setting, value)| {
                format!("set {} = {}", setting.key(), truncate(&setting.format(value), MAX_VALUE_CHARS))
            });
            let unset_texts = unset.iter().map(|setting| format!("unset {}", setting.key()));
            let changes: Vec<_> = set_texts.chain(unset_texts).collect();
            let object = format!("{}: {}", target_label(project, environment), changes.join(", "));
            project_action("settings set", project, object)
        }
        Command::SetMaintenance { project, environment, on, .. } => {
            let operation = if on.is_some() { "maintenance on" } else { "maintenance off" };
            project_action(operation, project, target_label(project, environment))
        }
        Command::AddDomain { project, environment, name } => project_action(
            "domain add",
            project,
            format!("{name} for {}", target_label(project, environment)),
        ),
        Command::RemoveDomain { name } => domain_action(state, "domain remove", name, name.clone()),
        Command::PutCertificate(certificate) => {
            let names: Vec<_> = certificate.names.iter().map(String::as_str).collect();
            domain_action(state, "certificate put", names.first().unwrap_or(&""), names.join(", "))
        }
        Command::RemoveCertificate { certificate } => {
            let names = state.tls.certificates.get(certificate).map(|c| &c.names);
            let names: Vec<_> = names.into_iter().flatten().map(String::as_str).collect();
            domain_action(state, "certificate remove", names.first().unwrap_or(&""), names.join(", "))
        }
        Command::RetryCertificate { name } => domain_action(state, "certificate retry", name, name.clone()),
    })
}

/// Lists the names that were set or removed. Values are never included.
fn describe_changes<'a>(set: impl Iterator<Item = &'a String>, removed: &[String]) -> String {
    let set_texts = set.map(|name| format!("set {name}"));
    set_texts.chain(removed.iter().map(|name| format!("remove {name}"))).collect::<Vec<_>>().join(", ")
}

fn describe_repositories(request: &RepositoryCommand) -> Option<AuditAction> {
    let make_action =
        |operation, project: &String, object: String| Some(project_action(operation, project, object));
    match request {
        RepositoryCommand::Polled { .. }
        | RepositoryCommand::Handled { .. }
        | RepositoryCommand::ArchiveRefs { .. }
        | RepositoryCommand::SetTokenExpiry { .. }
        | RepositoryCommand::SetProblems { .. }
        | RepositoryCommand::Poll { .. } => None,
        RepositoryCommand::Connect(repository) => {
            make_action("repository connect", &repository.project, repository.url.clone())
        }
        RepositoryCommand::Disconnect { project } => {
            make_action("repository remove", project, project.clone())
        }
        RepositoryCommand::Approve { project, pull_request, commit } => make_action(
            "preview approve",
            project,
            format!("{project} #{pull_request} at {}", short_hash(commit)),
        ),
        RepositoryCommand::RenewPreviewPassword { project } => {
            make_action("preview password renew", project, project.clone())
        }
    }
}

fn describe_lifecycle(request: &Lifecycle) -> AuditAction {
    match request {
        Lifecycle::Stop { project, environment } => {
            project_action("environment stop", project, target_label(project, environment))
        }
        Lifecycle::Start { project, environment } => {
            project_action("environment start", project, target_label(project, environment))
        }
        Lifecycle::StartEmpty { project, environment } => project_action(
            "environment start",
            project,
            format!("{}, with empty volumes", target_label(project, environment)),
        ),
        Lifecycle::Remove { project, environment: Some(environment) } => {
            project_action("environment remove", project, target_label(project, environment))
        }
        Lifecycle::Remove { project, environment: None } => {
            project_action("project remove", project, project.clone())
        }
        Lifecycle::ResetScale { project, environment, processes } => {
            let processes: Vec<_> = processes.iter().map(String::as_str).collect();
            let names = if processes.is_empty() { "all".to_owned() } else { processes.join(" ") };
            project_action("scale reset", project, format!("{}: {names}", target_label(project, environment)))
        }
        Lifecycle::PurgeAssets { project, environment, release } => {
            let release_label =
                release.map_or_else(|| "all releases".to_owned(), |release| release.to_string());
            project_action(
                "assets purge",
                project,
                format!("{}: {release_label}", target_label(project, environment)),
            )
        }
        Lifecycle::RunCommand { project, environment, instance, command } => {
            let instance_suffix = instance.map(|id| format!(", {id}")).unwrap_or_default();
            project_action(
                "command run",
                project,
                format!("{}{instance_suffix}: {command}", target_label(project, environment)),
            )
        }
    }
}

fn describe_access(state: &ClusterState, access: &Access) -> Option<AuditAction> {
    let user_name =
        |id: &UserId| state.people.by_id.get(id).map_or_else(|| id.to_string(), |user| user.name.clone());
    Some(match access {
        Access::RenewSession { .. } | Access::SecondFactor(SecondFactorCommand::WrongCode { .. }) => {
            return None;
        }
        Access::SecondFactor(SecondFactorCommand::Enrol { sign_in, .. }) => {
            cluster_action("second factor set", user_name(&sign_in.user))
        }
        Access::SecondFactor(SecondFactorCommand::SignIn(sign_in)) => {
            cluster_action("sign in", format!("{}, with a second factor", user_name(&sign_in.user)))
        }
        Access::SecondFactor(SecondFactorCommand::Require { required }) => {
            cluster_action("second factor require", if *required { "on" } else { "off" }.to_owned())
        }
        Access::RevokeToken { token } => {
            let name = state.tokens.get(token).map_or_else(|| token.to_string(), |t| t.name.clone());
            cluster_action("token revoke", name)
        }
        Access::AddUser { name, grant, .. } => cluster_action("person add", describe_grant(name, grant)),
        Access::UpdateUser { user: id, grant, disabled, code, .. } => {
            let mut changes: Vec<String> = grant.iter().map(Grant::to_string).collect();
            changes.extend(
                disabled.map(|is_disabled| if is_disabled { "disabled" } else { "enabled" }.to_owned()),
            );
            changes.extend(code.as_ref().map(|_| "password reset".to_owned()));
            cluster_action("person set", format!("{}: {}", user_name(id), changes.join(", ")))
        }
        Access::RemoveUser { user: id } => cluster_action("person remove", user_name(id)),
        Access::SetupCode(_) => cluster_action("setup code create", String::new()),
        Access::Redeem { code, name, .. } => {
            let code_owner =
                state.people.by_id.values().find(|p| p.code.as_ref().is_some_and(|c| c.hash == *code));
            let name = code_owner.map(|user| &user.name).or(name.as_ref());
            cluster_action("password set", name.cloned().unwrap_or_default())
        }
        Access::ChangePassword { user: id, .. } => cluster_action("password change", user_name(id)),
        Access::SignIn { user: id, .. } => cluster_action("sign in", user_name(id)),
        Access::SignOut { session } => {
            let user_id = state.people.sessions.get(session).map(|session| session.user);
            cluster_action("sign out", user_id.as_ref().map(user_name).unwrap_or_default())
        }
    })
}

fn cluster_action(operation: &'static str, object: String) -> AuditAction {
    AuditAction { operation, project: None, object }
}

fn project_action(operation: &'static str, project: &str, object: String) -> AuditAction {
    AuditAction { operation, project: Some(project.to_owned()), object }
}

fn deployment_action(state: &ClusterState, operation: &'static str, id: DeploymentId) -> AuditAction {
    AuditAction { operation, project: state.project_of(id).map(str::to_owned), object: id.to_string() }
}

fn domain_action(state: &ClusterState, operation: &'static str, name: &str, object: String) -> AuditAction {
    let owner = domains::names(state).get(name).and_then(|claims| claims.keys().next().copied());
    let project = owner.and_then(|id| state.project_of_environment(id)).map(str::to_owned);
    AuditAction { operation, project, object }
}

fn node_name(state: &ClusterState, node: NodeId) -> String {
    state.node_name(node)
}

fn target_label(project: &str, environment: &str) -> String {
    format!("{project} ({environment})")
}

/// Returns the project of a deployment and the display name of its environment.
fn deployment_target(state: &ClusterState, id: DeploymentId) -> Option<(&str, String)> {
    let project = state.project_of(id)?;
    let environment = state.environments.get(&state.deployments.get(&id)?.environment)?;
    Some((project, target_label(project, &environment.name)))
}

fn describe_grant(name: &str, grant: &Grant) -> String {
    format!("{name}: {grant}")
}

/// Returns the host of a URL. The path is omitted because it may contain secrets.
fn url_host(url: &str) -> String {
    let rest = url.split_once("://").map_or(url, |(_, rest)| rest);
    let authority = rest.split(['/', '?', '#']).next().unwrap_or_default();
    authority.rsplit('@').next().unwrap_or_default().to_owned()
}
