//! Seeded generators for arbitrary commands that no correct node would propose.

use rand::RngExt;
use rand::rngs::StdRng;
use temps_core::command::{
    Access, Action, AddressCommand, CodeSignIn, Command, DataReport, DeliveryAttempt, DeliveryFailure,
    JobCommand, JobOperation, Lifecycle, NewChannel, NewCode, NotifyCommand, Observation, ProblemCommand,
    Reboot, RefChanges, RefTarget, SecondFactorCommand, SettingsChange, TaskRequest, VolumeCommand,
};
use temps_core::model::{
    AddressMethod, BackupPlace, BrokenPath, Cause, ChannelId, DeploymentId, Endpoint, EnvironmentId,
    ErrorLines, EventId, Exit, FailingTask, Grant, InstanceId, LatencyHistogram, Memory, NodeFacts, NodeId,
    ObservedState, Phase, ProblemNotice, ProblemRecord, Ratio, Receiver, Redacted, ReleaseCounts, ReleaseId,
    Role, SessionId, SessionKind, Setting, Settings, SmokeTestResult, Strategy, TargetChange, TaskStage,
    TokenId, Traffic, TrafficStats, UnsavedData, UnsavedKind, UserId, Value, Verdict, VolumeId, WaitRecord,
    WaitSubject,
};

fn random_number(rng: &mut StdRng) -> u64 {
    match rng.random_range(0..10) {
        0 => u64::MAX,
        1 => rng.random(),
        _ => rng.random_range(0..8),
    }
}

pub(crate) fn random_command(rng: &mut StdRng, revision: u64) -> Command {
    let (project, environment) = ("shop".to_owned(), "production".to_owned());
    match rng.random_range(0..10) {
        9 => Command::Access(random_access_command(rng)),
        8 => {
            let node = NodeId(random_number(rng));
            match rng.random_range(0..8) {
                4 => Command::Reboot(Reboot::Begin { node, force: rng.random() }),
                5 => {
                    Command::Reboot([Reboot::Shutdown { node }, Reboot::End { node }][rng.random_range(0..2)])
                }
                6 | 7 => Command::Addresses(random_address_command(rng, node)),
                0 => Command::CordonNode { node },
                1 => Command::UncordonNode { node },
                2 => Command::DrainNode { node },
                _ => Command::RemoveNode { node, force: random_number(rng) == 0 },
            }
        }
        0 => {
            let deployment = DeploymentId(random_number(rng));
            match rng.random_range(0..7) {
                6 => Command::Restart { project, environment, no_rollback: false, basis: None },
                5 => Command::Lifecycle(random_lifecycle(rng, project, environment)),
                4 => Command::Redeploy { deployment, no_rollback: false, basis: None },
                0 => Command::Cancel { deployment, basis: None },
                1 => Command::Pause { deployment, basis: None },
                2 => Command::Resume { deployment, basis: None },
                _ => Command::Promote { deployment, all: random_number(rng) == 0, basis: None },
            }
        }
        1 if revision.is_multiple_of(4) => {
            let deployment = Some(DeploymentId(random_number(rng)));
            let target = Some(RefTarget { hash: "a".repeat(40), deployment });
            let refs = [("refs/heads/main".to_owned(), target)].into();
            Command::RecordRefs(RefChanges { project, directory: String::new(), refs, sender: None })
        }
        1 => Command::Rollback {
            project,
            environment,
            to: Some(DeploymentId(random_number(rng))),
            secrets: None,
            basis: None,
        },
        2 if revision.is_multiple_of(4) => Command::Jobs(random_job_command(rng, project, environment)),
        2 if revision % 4 == 1 => Command::Volumes(random_volume_command(rng, project, environment)),
        2 => Command::Scale {
            project,
            environment,
            instances: [("web".to_owned(), u32::try_from(random_number(rng)).unwrap_or(u32::MAX))].into(),
        },
        3 if revision.is_multiple_of(4) => {
            let name = ["localhost", "a.test", "shop.a.test", "*.", ""][rng.random_range(0..5)].to_owned();
            if rng.random() {
                Command::SetClusterDomain { name }
            } else {
                Command::ForgetClusterDomain { name }
            }
        }
        3 => Command::Liveness {
            lost: vec![NodeId(random_number(rng))],
            returned: vec![NodeId(random_number(rng))],
        },
        4 if rng.random_bool(0.5) => random_settings_command(rng),
        4 => random_channel_command(rng),
        5 => Command::Plan { revision, actions: (0..4).map(|_| random_action(rng)).collect() },
        _ => Command::Report {
            node: NodeId(random_number(rng)),
            boot: random_number(rng),
            seq: random_number(rng),
            observations: (0..4).map(|_| random_observation(rng)).collect(),
        },
    }
}

fn random_address_command(rng: &mut StdRng, node: NodeId) -> AddressCommand {
    let (address, epoch) = ("192.0.2.10".to_owned(), random_number(rng));
    match rng.random_range(0..5) {
        0 => AddressCommand::Add { address, method: AddressMethod::Virtual { interface: None }, basis: None },
        1 => AddressCommand::Remove { address },
        2 => AddressCommand::Offer { address, node, offer: Ok(()) },
        3 => AddressCommand::Assign { address, epoch, nodes: [node].into() },
        _ => AddressCommand::Applied { address, epoch, outcome: Err("\x1b[2J".repeat(500)) },
    }
}

fn random_job_command(rng: &mut StdRng, project: String, environment: String) -> JobCommand {
    let job = "report".to_owned();
    let operations = [JobOperation::Run, JobOperation::Cancel, JobOperation::Pause, JobOperation::Resume];
    match operations.get(rng.random_range(0..6)) {
        Some(&operation) => JobCommand::Control { project, environment, job, operation },
        None => {
            let [id, after, due_at, skipped_count] = [(); 4].map(|()| random_number(rng));
            JobCommand::Due { environment: EnvironmentId(id), job, after, due_at, skipped_count }
        }
    }
}

fn random_volume_command(rng: &mut StdRng, project: String, environment: String) -> VolumeCommand {
    let [id, number] = [(); 2].map(|()| random_number(rng));
    let (id, node) = (EnvironmentId(id), NodeId(number));
    match rng.random_range(0..6) {
        0 => VolumeCommand::Request { project, environment, request: TaskRequest::Move { node: Some(node) } },
        1 if number % 2 == 0 => {
            VolumeCommand::Adopt { project, environment: None, volume: VolumeId(number), name: None }
        }
        1 => VolumeCommand::Cancel { project, environment },
        2 if id.0 % 2 == 1 => {
            let places = vec![UnsavedData { path: project, kind: UnsavedKind::Uploads }];
            VolumeCommand::Report { node, report: DataReport::Unsaved { instance: InstanceId(id.0), places } }
        }
        2 if number % 4 == 0 => match id.0 % 6 {
            0 => VolumeCommand::RotateKey,
            2 => VolumeCommand::KeyFound { key: number },
            _ => VolumeCommand::KeyApplied { key: number, place: BackupPlace::Node(node), failure: None },
        },
        2 => VolumeCommand::Remove { project, volume: VolumeId(number) },
        3 => {
            VolumeCommand::Due { environment: id, after: number, request: TaskRequest::Backup, refusal: None }
        }
        4 if number % 2 == 0 => VolumeCommand::Pruned { environment: id, task: number, kept: Vec::new() },
        4 => VolumeCommand::Finished {
            environment: id,
            task: number,
            stage: TaskStage::Loading,
            result: Ok(Vec::new()),
        },
        _ => VolumeCommand::Found {
            environment: id,
            node,
            generation: 0,
            volumes: [(project, Some(u64::MAX))].into(),
        },
    }
}

fn random_lifecycle(rng: &mut StdRng, project: String, environment: String) -> Lifecycle {
    match rng.random_range(0..4) {
        0 => Lifecycle::Stop { project, environment },
        1 => Lifecycle::Start { project, environment },
        2 => Lifecycle::ResetScale { project, environment, processes: ["web".to_owned()].into() },
        _ => Lifecycle::Remove { project, environment: Some("staging".to_owned()) },
    }
}

fn random_settings_command(rng: &mut StdRng) -> Command {
    let random_setting = |rng: &mut StdRng| Setting::ALL[rng.random_range(0..Setting::ALL.len())];
    let value = match rng.random_range(0..4) {
        0 => Value::Text(["/up", "\x1b[2J", ""][rng.random_range(0..3)].to_owned()),
        1 => Value::Flag(random_number(rng) == 0),
        2 => Value::Strategy(Strategy::Canary),
        _ => Value::Number(random_number(rng)),
    };
    let (project, environment) = ("shop".to_owned(), "production".to_owned());
    let (set, unset) = (Settings([(random_setting(rng), value)].into()), [random_setting(rng)].into());
    Command::SetSettings(SettingsChange { project, environment, set, unset })
}

fn random_access_command(rng: &mut StdRng) -> Access {
    let user = UserId(random_number(rng));
    let code = || NewCode { hash: "ab".to_owned(), ttl: u64::MAX };
    let grant = || Grant::Projects([("shop".to_owned(), Role::Admin)].into());
    let sign_in = |rng: &mut StdRng| CodeSignIn {
        user,
        password_index: random_number(rng),
        hash: "cd".to_owned(),
        step: random_number(rng),
        kind: Default::default(),
    };
    match rng.random_range(0..13) {
        0 => Access::RevokeToken { token: TokenId(random_number(rng)) },
        1 => Access::AddUser { name: format!("p{}", random_number(rng)), grant: grant(), code: code() },
        2 => Access::UpdateUser {
            user,
            grant: Some(grant()),
            disabled: Some(false),
            code: Some(code()),
            basis: None,
        },
        3 => Access::RemoveUser { user },
        4 => Access::SetupCode(code()),
        5 => {
            let name = (random_number(rng) > 3).then(|| "eve".to_owned());
            Access::Redeem { code: "ab".to_owned(), name, password: Redacted("x".to_owned()) }
        }
        6 => Access::SignIn {
            user,
            password_index: random_number(rng),
            hash: "cd".to_owned(),
            kind: SessionKind::Cli,
        },
        7 => Access::SecondFactor(SecondFactorCommand::Enrol {
            key: Redacted("x".to_owned()),
            sign_in: sign_in(rng),
        }),
        8 => Access::SecondFactor(SecondFactorCommand::SignIn(sign_in(rng))),
        9 => Access::SecondFactor(SecondFactorCommand::WrongCode { user }),
        10 => Access::SecondFactor(SecondFactorCommand::Require { required: random_number(rng) > 3 }),
        11 => Access::ChangePassword {
            user,
            password_index: random_number(rng),
            password: Redacted("y".to_owned()),
            hash: "cd".to_owned(),
            kind: Default::default(),
        },
        _ => Access::RenewSession { session: SessionId(random_number(rng)) },
    }
}

fn random_channel_command(rng: &mut StdRng) -> Command {
    let name = format!("channel {}", random_number(rng));
    let channel = NewChannel {
        name: name.clone(),
        receiver: Receiver::Webhook { host: "hooks.example".to_owned() },
        secret: Redacted::default(),
        root_cert: None,
        projects: [].into(),
        topics: [].into(),
        allow_private: false,
    };
    match rng.random_range(0..6) {
        0 | 1 => Command::AddChannel(channel),
        5 if rng.random() => Command::ChangeChannel(NewChannel { allow_private: true, ..channel }),
        5 if rng.random() => Command::DownloadBackup,
        2 => Command::TestChannel { name },
        3 => Command::RemoveChannel { name },
        4 if rng.random() => Command::Problems(random_problem_command(rng, name)),
        _ => Command::Notify(random_notify_command(rng)),
    }
}

fn random_problem_command(rng: &mut StdRng, name: String) -> ProblemCommand {
    let (since, is_warning, text) = (random_number(rng), rng.random(), || name.clone());
    if rng.random() {
        let failures = [(text(), FailingTask { since, reason: text(), is_warning })].into();
        return ProblemCommand::TaskFailures { node: NodeId(random_number(rng)), failures };
    }
    if rng.random() {
        let paths = vec![BrokenPath { path: text(), failures: Ratio::default(), before: Ratio::default() }];
        return ProblemCommand::BrokenPaths { deployment: DeploymentId(since), paths };
    }
    if rng.random() {
        let instances = [InstanceId(since)].into();
        return ProblemCommand::NearMemoryLimit { node: NodeId(random_number(rng)), instances };
    }
    let notice =
        ProblemNotice { is_warning, project: text(), environment: text(), text: text(), command: text() };
    let record = ProblemRecord { since, has_ended: rng.random(), changed_at: since, notice: Some(notice) };
    ProblemCommand::Record { changes: [(text(), rng.random::<bool>().then_some(record))].into() }
}

fn random_notify_command(rng: &mut StdRng) -> NotifyCommand {
    let random_attempt = |rng: &mut StdRng| DeliveryAttempt {
        channel: ChannelId(random_number(rng)),
        notification: EventId { index: random_number(rng), position: 0 },
        failure: rng
            .random_bool(0.5)
            .then(|| DeliveryFailure { reason: "\x1b[2J".repeat(500), retry_at: random_number(rng) }),
    };
    if random_number(rng) == 0 {
        NotifyCommand::Expiring
    } else if random_number(rng) == 1 {
        let DeliveryAttempt { channel, notification, .. } = random_attempt(rng);
        NotifyCommand::Refused { channel, notification, reason: "\x1b[2J".repeat(500) }
    } else {
        NotifyCommand::Attempted((0..3).map(|_| random_attempt(rng)).collect())
    }
}

fn random_action(rng: &mut StdRng) -> Action {
    let (deployment, instance) = (DeploymentId(random_number(rng)), InstanceId(random_number(rng)));
    match rng.random_range(0..15) {
        12 => {
            let verdict =
                [Verdict::Good, Verdict::Failing { severity: rng.random() }][rng.random_range(0..2)];
            Action::Judge { release: ReleaseId(random_number(rng)), verdict, cause: None }
        }
        13 => Action::Retarget {
            from: ReleaseId(random_number(rng)),
            to: ReleaseId(random_number(rng)),
            change: TargetChange::Retry,
            cause: Cause::Cancelled { actor: "eve".to_owned() },
        },
        14 => Action::RecordWait {
            subject: WaitSubject::Release(EnvironmentId(random_number(rng))),
            record: Some(WaitRecord { since: rng.random(), is_reported: true, ..WaitRecord::default() }),
            report: vec![String::new()],
        },
        10 => Action::Rebalance { instance },
        11 => match rng.random_range(0..4) {
            0 => Action::ReportDegraded { node: NodeId(random_number(rng)) },
            1 => Action::ReportOverdue { node: NodeId(random_number(rng)) },
            2 => Action::Excuse { environment: EnvironmentId(random_number(rng)) },
            _ => Action::ReportRecovered { environment: EnvironmentId(random_number(rng)) },
        },
        0 => match rng.random_range(0..4) {
            0 => Action::Begin { deployment },
            1 => Action::Build { deployment, node: NodeId(random_number(rng)) },
            2 if rng.random() => Action::CloseReleaseCommand { deployment },
            2 => Action::RunReleaseCommand { deployment, node: NodeId(random_number(rng)) },
            _ => Action::Proceed { deployment },
        },
        1..4 => Action::Start {
            environment: EnvironmentId(random_number(rng)),
            deployment: Some(deployment),
            release: ReleaseId(random_number(rng)),
            process: "web".to_owned(),
            slot: 0,
            node: NodeId(random_number(rng)),
            reason: None,
        },
        4 if rng.random() => Action::StartSmokeTest { instance },
        4 => Action::Admit { instance },
        5 => Action::Drain { instance, reason: None },
        6 => Action::Stop { instance, reason: None },
        7 if rng.random() => Action::RequestFinalReports { deployment },
        7 => Action::Watch { deployment },
        8 => Action::Revert { deployment, cause: Cause::Cancelled { actor: "eve".to_owned() } },
        _ => Action::End { deployment, phase: [Phase::Failed, Phase::Stepping][rng.random_range(0..2)] },
    }
}

fn random_observation(rng: &mut StdRng) -> Observation {
    let instance = InstanceId(random_number(rng));
    match rng.random_range(0..8) {
        6 if rng.random() => {
            let failures = rng.random_bool(0.5).then(|| Ratio { count: rng.random(), total: rng.random() });
            Observation::FailingRequests { environment: EnvironmentId(rng.random_range(0..3)), failures }
        }
        6 if rng.random() => Observation::ErrorLines {
            deployment: DeploymentId(random_number(rng)),
            instance,
            lines: ErrorLines { count: rng.random(), duration: rng.random() },
        },
        6 if rng.random() => Observation::SmokeTested { instance, result: SmokeTestResult::Passed },
        6 => Observation::Hung { instance, hung: rng.random() },
        7 => Observation::Facts(NodeFacts {
            unreachable_peers: [NodeId(random_number(rng)), NodeId(random_number(rng))].into(),
            memory: Some(Memory { total: random_number(rng), low: rng.random() }),
            ..NodeFacts::default()
        }),
        0 => Observation::Draining { instance, in_flight: random_number(rng) },
        1 => Observation::Drained { instance },
        2 => Observation::DrainTimedOut { instance, in_flight: random_number(rng) },
        3 => Observation::Applied { index: random_number(rng) },
        4 => Observation::Traffic {
            environment: EnvironmentId(random_number(rng)),
            stats: random_traffic_stats(rng),
        },
        _ => Observation::Instance {
            instance,
            observed: [
                ObservedState::Starting,
                ObservedState::Ready,
                ObservedState::Unready,
                ObservedState::Exited,
                ObservedState::Gone,
            ][rng.random_range(0..5)],
            endpoint: Some(Endpoint::default()),
            attempts: u32::MAX,
            last_check: None,
            log_tail: Vec::new(),
            exit: rng.random_bool(0.5).then(Exit::default),
        },
    }
}

fn random_traffic_stats(rng: &mut StdRng) -> TrafficStats {
    let extreme_number = |rng: &mut StdRng| {
        if rng.random_bool(0.3) { u64::MAX - random_number(rng) } else { random_number(rng) }
    };
    let traffic = Traffic {
        requests: extreme_number(rng),
        app_errors: extreme_number(rng),
        shed: extreme_number(rng),
        ..Traffic::default()
    };
    let mut stats = TrafficStats { traffic, ..TrafficStats::default() };
    for _ in 0..rng.random_range(0..4) {
        let counts = ReleaseCounts {
            requests: extreme_number(rng),
            errors: extreme_number(rng),
            refused: extreme_number(rng),
            regressed: extreme_number(rng),
            latency: LatencyHistogram(
                [(u8::try_from(random_number(rng) % 256).unwrap_or(0), extreme_number(rng))].into(),
            ),
            ..ReleaseCounts::default()
        };
        stats.releases.insert(ReleaseId(random_number(rng)), counts);
    }
    stats
}
