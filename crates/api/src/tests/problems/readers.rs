//! Serves a state with a problem, and looks for the problem in the API, the dashboard, the metrics and the CLI.

use serde_json::Value;
use temps_cli::testing as cli;
use temps_core::command::{Access, Command, NewCode};
use temps_core::model::{Grant, Redacted, Role, SESSION_COOKIE};
use temps_core::problems::{Freshness, ProblemKind as Kind};
use temps_identity::token::{ApiToken, SessionSecret};
use temps_ledger::{Ledger, wall_clock};
use temps_wire::client::Api;
use temps_wire::proto::{Condition, StatusRequest};
use tokio::sync::watch;

use super::Documented;
use super::world::{MINUTE, World};
use crate::tests::cluster::{Cluster, digest, project_grant};
use crate::tests::http::{TestRequest, send};

struct Case<'a> {
    cluster: Cluster,
    row: &'a Documented,
    /// The problem in an admin's gRPC response.
    condition: Condition,
}

pub(super) async fn check(peers: &Cluster, mut world: World, row: &Documented) {
    world.cause(row.kind);
    world.record_for(2 * MINUTE);
    world.state.clock = world.now;
    let mut cluster = peers.serve_state(world.state).await;
    match world.freshness {
        Freshness::Current => {}
        Freshness::NoQuorum => cluster.nodes[0].ledger.lose_quorum(),
        // Drop the sender, so that requests do not wait for the first report.
        Freshness::Starting(_) => {
            std::mem::replace(&mut cluster.nodes[0].has_reported, watch::Sender::new(false))
                .send_replace(false);
        }
    }
    let status = cluster.client().send(&StatusRequest::default(), Api::status).await.unwrap();
    let condition = status.conditions.iter().find(|condition| condition.kind() == Some(row.kind));
    let condition =
        condition.unwrap_or_else(|| panic!("no {:?} in {:?}", row.kind, status.conditions)).clone();
    assert_eq!(condition.severity, row.severity);
    // A problem that only the responding node knows has no start time, because the leader cannot record it.
    let has_start = condition.since_ms.is_some_and(|since| since <= wall_clock());
    assert_eq!(has_start, world.freshness == Freshness::Current, "{condition:?}");
    if !condition.command.starts_with("journalctl ") {
        assert!(condition.command.starts_with("temps "), "{condition:?}");
        assert_eq!(cli::usage_error(&condition.command), None, "{condition:?}");
    }
    let case = Case { cluster, row, condition };
    case.check_http_and_metrics().await;
    case.check_dashboard().await;
    case.check_scopes().await;
    case.check_status().await;
    case.check_doctor().await;
    case.check_deployment_and_upgrade().await;
}

impl Case<'_> {
    async fn check_http_and_metrics(&self) {
        let Condition { kind, severity, project, environment, .. } = &self.condition;
        let bearer = format!("Bearer {}", self.cluster.admin_token.reveal());
        self.check_json(&self.get("/api/v1/status", ("authorization", &bearer)).await);
        let sample = format!(
            r#"temps_problems{{severity="{severity}",kind="{kind}",project="{project}",environment="{environment}"}} "#
        );
        assert_shows(&self.get("/metrics", ("authorization", &bearer)).await, &sample, true);
    }

    async fn check_dashboard(&self) {
        let card = format!(r#"data-kind="{}""#, self.condition.kind);
        let page = self.problems_page("anna", Role::Admin.into()).await;
        assert_shows(&page, &card, true);
        assert_shows(&page, r#"class="tag bad" href="/problems""#, self.condition.is_problem());
        if !self.condition.is_problem() {
            assert_shows(&page, r#"class="tag warn" href="/problems""#, !self.row.topic.is_empty());
        }
        self.cluster.create_project("blog").await;
        let page = self.problems_page("bob", project_grant("blog", Role::Deployer)).await;
        assert_shows(&page, &card, self.concerns_everyone());
    }

    async fn check_scopes(&self) {
        let (kind, has_project) = (self.row.kind, !self.condition.project.is_empty());
        let project = if has_project { self.condition.project.as_str() } else { "shop" };
        let concerns_project = has_project || self.concerns_everyone() || kind == Kind::NodeStarting;
        for (name, grant, is_visible) in [
            ("stranger", project_grant("blog", Role::Deployer), self.concerns_everyone()),
            ("owner", project_grant(project, Role::Deployer), concerns_project),
            ("viewer", Role::Viewer.into(), kind != Kind::UnusableLogin),
        ] {
            let token = ApiToken::random(self.cluster.admin_token.fingerprint());
            self.cluster.register_token(name, &token, grant).await;
            let body =
                self.get("/api/v1/status", ("authorization", &format!("Bearer {}", token.reveal()))).await;
            assert_shows(&body, &format!(r#""{}""#, self.condition.kind), is_visible);
            assert_shows(&body, self.detail().split('"').next().unwrap(), is_visible);
        }
    }

    async fn check_status(&self) {
        let (code, output) = self.run("temps status --check").await;
        assert_eq!(code, self.exit_code(), "{output}");
        let is_shown = self.condition.is_problem() || self.row.kind == Kind::NotInDestination;
        assert_shows(&output, self.detail(), is_shown);
        self.check_json(&self.run("temps status --json").await.1);

        let (code, output) = self.run("temps status").await;
        assert_eq!(code, 0, "{output}");
        let phrase = match self.row.kind {
            Kind::InstancesMissing => "web: 2 of 3 serving",
            Kind::NodeRebooting => "rebooting",
            _ => self.detail(),
        };
        assert_shows(
            &output,
            phrase,
            !matches!(
                self.row.kind,
                Kind::NotBackedUp | Kind::NotInDestination | Kind::FewNodes | Kind::NoChannel
            ),
        );
    }

    async fn check_doctor(&self) {
        let (code, output) = self.run("temps doctor").await;
        assert_eq!(code, self.exit_code(), "{output}");
        let is_finding = |line: &str| line.starts_with(self.row.severity) && line.contains(self.detail());
        assert!(output.lines().any(is_finding), "{:?} in {output}", self.detail());
    }

    async fn check_deployment_and_upgrade(&self) {
        let (client, condition) = (self.cluster.client(), &self.condition);
        let environment =
            if condition.environment.is_empty() { "production" } else { &condition.environment };
        let concerns_deployer = match condition.project.as_str() {
            "" => false,
            "shop" => true,
            _linked_database => condition.is_problem(),
        };
        assert_shows(
            &cli::deployment_warnings(&client, "shop", environment).await,
            self.detail(),
            concerns_deployer,
        );

        let faults = cli::upgrade_faults(&client).await.unwrap();
        assert_eq!(
            faults.contains_key(&condition.subject),
            self.row.blocks_upgrade,
            "{condition:?} in {faults:?}"
        );
    }

    fn check_json(&self, text: &str) {
        let status: Value = serde_json::from_str(text).unwrap_or_else(|error| panic!("{error}: {text}"));
        let Condition { kind, subject, severity, command, since_ms, .. } = &self.condition;
        let fields = [("kind", kind), ("subject", subject), ("severity", severity), ("command", command)];
        let is_same = |found: &Value| {
            fields.iter().all(|(name, value)| found[*name] == **value)
                && found["since_ms"].is_u64() == since_ms.is_some()
        };
        assert!(status["conditions"].as_array().unwrap().iter().any(is_same), "{fields:?} in {text}");
    }

    /// Returns the part of the text that all readers print alike: its first sentence, without the subject's prefix.
    fn detail(&self) -> &str {
        let Condition { text, subject, .. } = &self.condition;
        let sentence = text.split(". ").next().unwrap();
        match self.row.kind {
            // Use a fixed part, because the rest has durations that change between requests.
            Kind::Blocked => "90 of the latest 100",
            Kind::BackupOverdue => "backups to offsite are",
            Kind::AppDown | Kind::VolumesLost => sentence.split_once(": ").unwrap().1,
            _ => sentence.strip_prefix(&format!("{subject}: ")).unwrap_or(sentence),
        }
    }

    fn concerns_everyone(&self) -> bool {
        matches!(self.row.kind, Kind::NoQuorum | Kind::RecoveryRehearsal)
    }

    fn exit_code(&self) -> u8 {
        if self.row.severity == "problem" { 9 } else { 0 }
    }

    async fn run(&self, line: &str) -> (u8, String) {
        let (home, token) = (tempfile::tempdir().unwrap(), self.cluster.admin_token.reveal());
        Box::pin(cli::run(line, home.path(), &self.cluster.nodes[0].address, &token)).await.unwrap()
    }

    async fn get(&self, path: &str, header: (&str, &str)) -> String {
        let request = TestRequest { token: None, method: "GET", path, body: None, headers: &[header] };
        let response = send(&self.cluster, request).await;
        assert_eq!(response.status, 200, "{path}: {}", response.text);
        response.text
    }

    /// Fetches the page as a new user. It writes the session directly to the log, because signing in would hash a
    /// password and need a quorum.
    async fn problems_page(&self, name: &str, grant: Grant) -> String {
        let write = |access| self.cluster.write(Command::Access(access));
        write(Access::AddUser {
            name: name.into(),
            grant,
            code: NewCode { hash: digest(name), ttl: MINUTE },
        })
        .await;
        write(Access::Redeem { code: digest(name), name: None, password: Redacted("hash".into()) }).await;
        let (state, secret) =
            (self.cluster.log.state(), SessionSecret::random(self.cluster.admin_token.fingerprint()));
        let user = state.people.find_by_name(name).unwrap();
        write(Access::SignIn {
            user: user.id,
            password_index: user.password_index,
            hash: secret.hash(),
            kind: Default::default(),
        })
        .await;
        self.get("/problems", ("cookie", &format!("{SESSION_COOKIE}={}", secret.reveal()))).await
    }
}

#[track_caller]
fn assert_shows(output: &str, phrase: &str, is_expected: bool) {
    assert_eq!(output.contains(phrase), is_expected, "{phrase:?} in {output}");
}

#[tokio::test]
async fn a_deployment_warns_a_project_token_of_its_own_expiry() {
    let peers = Cluster::start(3).await;
    let (mut world, secret) =
        (World::healthy(&peers).await, ApiToken::random(peers.admin_token.fingerprint()));
    world.cause(Kind::TokenExpiring);
    let token = world.state.tokens.values_mut().next_back().unwrap();
    (token.hash, token.grant) = (secret.hash(), project_grant("shop", Role::Deployer));
    let cluster = peers.serve_state(world.state).await;
    let warnings = cli::deployment_warnings(&cluster.client_with_token(&secret), "shop", "production").await;
    assert_shows(&warnings, "the token ci expires in 13 days", true);
}
