//! Tests for tokens, users, setup codes and sessions.

use std::collections::BTreeMap;

use super::Cluster;
use crate::access::next_clock_record;
use crate::command::{Access, Command, NewCode, NewToken, Outcome, Rejection, Reply, Resource};
use crate::model::{
    ClusterState, Grant, MAX_SESSION_LIFETIME, Redacted, Role, SESSION_IDLE_TIMEOUT, Session, SessionId,
    TokenId, UserId,
};
use crate::version::{FORMAT_0_16, FORMAT_0_17};

const HOUR: u64 = 3_600_000;

impl Cluster {
    pub(super) fn create_projects(&mut self, names: &[&str]) {
        for name in names {
            self.write_ok(Command::CreateProject { name: (*name).to_owned() });
        }
    }
}

pub(super) fn token(name: &str, grant: impl Into<Grant>, ttl: Option<u64>) -> Command {
    let (name, hash) = (name.to_owned(), format!("hash of {name}"));
    Command::CreateToken(NewToken { name, hash, grant: grant.into(), ttl })
}

pub(super) fn project_grant(project: &str, role: Role) -> Grant {
    Grant::Projects([(project.to_owned(), role)].into())
}

fn code(hash: &str) -> NewCode {
    NewCode { hash: hash.to_owned(), ttl: HOUR }
}

pub(super) fn add_user(name: &str, grant: impl Into<Grant>) -> Command {
    let code = code(&format!("code of {name}"));
    Command::Access(Access::AddUser { name: name.to_owned(), grant: grant.into(), code })
}

pub(super) fn redeem_code(code: &str, name: Option<&str>) -> Command {
    let (code, name) = (code.to_owned(), name.map(str::to_owned));
    Command::Access(Access::Redeem { code, name, password: Redacted("$argon2id$CANARY".to_owned()) })
}

fn set_disabled(user: UserId, disabled: bool) -> Command {
    Command::Access(Access::UpdateUser {
        user,
        grant: None,
        disabled: Some(disabled),
        code: None,
        basis: None,
    })
}

fn demote(user: UserId) -> Command {
    let grant = Some(Role::Viewer.into());
    Command::Access(Access::UpdateUser { user, grant, disabled: None, code: None, basis: None })
}

pub(super) fn reset_password(user: UserId) -> Command {
    let code = Some(code("another code"));
    Command::Access(Access::UpdateUser { user, grant: None, disabled: None, code, basis: None })
}

pub(super) fn revoke_token(token: u64) -> Command {
    Command::Access(Access::RevokeToken { token: TokenId(token) })
}

fn remove_user(user: UserId) -> Command {
    Command::Access(Access::RemoveUser { user })
}

impl Cluster {
    /// Adds a user and sets their password.
    pub(super) fn add_active_user(&mut self, name: &str, grant: impl Into<Grant>) -> UserId {
        let Resource::User(id) = self.write_ok(add_user(name, grant)) else { panic!("no user was added") };
        self.write_ok(redeem_code(&format!("code of {name}"), None));
        id
    }

    pub(super) fn try_sign_in(&mut self, user: UserId) -> Reply {
        let password_index = self.state.people.by_id[&user].password_index;
        let hash = format!("session at {}", self.state.index);
        self.write(Command::Access(Access::SignIn { user, password_index, hash, kind: Default::default() }))
    }

    fn sign_in(&mut self, user: UserId) -> SessionId {
        let Ok(Resource::Session(id)) = self.try_sign_in(user).result() else { panic!("not signed in") };
        id
    }

    fn sessions(&self) -> Vec<&Session> {
        self.state.people.sessions.values().collect()
    }
}

#[test]
fn names_are_unique_across_users_and_tokens() {
    let mut cluster = Cluster::new();
    cluster.write_ok(token("ci", Role::Deployer, None));
    cluster.write_ok(add_user("anna@example.com", Role::Viewer));
    for (command, expected) in [
        (token("ci", Role::Admin, None), "a token named \"ci\" already exists"),
        (add_user("ci", Role::Admin), "a token named \"ci\" already exists"),
        (add_user("anna@example.com", Role::Admin), "a person named \"anna@example.com\" already exists"),
        (add_user("planner", Role::Admin), "the name \"planner\" is reserved for the cluster itself"),
        (add_user("Anna", Role::Admin), "must be 1 to 254 lower-case letters"),
        (add_user("a from b", Role::Admin), "must be 1 to 254 lower-case letters"),
        (add_user("-a", Role::Admin), "begin with a letter or digit"),
        (add_user("b", Grant::Projects([].into())), "1 to 100 projects"),
        (add_user("b", project_grant("My App", Role::Viewer)), "the project name \"My App\""),
        (token("b", Role::Viewer, Some(0)), "time to live must be greater than 0"),
    ] {
        let reason = cluster.write_err(command);
        assert!(reason.contains(expected), "{reason}");
    }
    // A token's name becomes available when the token expires, and is taken again once reused.
    cluster.write_ok(token("short", Role::Viewer, Some(HOUR)));
    cluster.write_err(add_user("short", Role::Viewer));
    cluster.clock += HOUR;
    cluster.write_ok(add_user("short", Role::Deployer));
    assert_eq!(cluster.state.grant_of("short"), Some(&Grant::Global(Role::Deployer)));
    cluster.write_err(token("short", Role::Viewer, None));
}

#[test]
fn code_is_single_use_and_expires() {
    let mut cluster = Cluster::new();
    let anna = cluster.add_active_user("anna", Role::Deployer);
    let user = &cluster.state.people.by_id[&anna];
    assert!(user.password.is_some() && user.code.is_none());
    let reason = cluster.write_err(redeem_code("code of anna", None));
    assert!(reason.contains("unknown or was used"), "{reason}");

    cluster.write_ok(add_user("ben", Role::Viewer));
    let reason = cluster.write_err(redeem_code("code of ben", Some("anna")));
    assert!(reason.contains("issued for a different user name"), "{reason}");
    cluster.clock += HOUR;
    let reason = cluster.write_err(redeem_code("code of ben", Some("ben")));
    assert!(reason.contains("has expired"), "{reason}");
    assert!(!format!("{:?}", cluster.state).contains("CANARY"), "no password is printed");
}

#[test]
fn setup_code_creates_exactly_one_admin() {
    let mut cluster = Cluster::new();
    cluster.write_ok(Command::Access(Access::SetupCode(code("first"))));
    cluster.write_ok(Command::Access(Access::SetupCode(code("second"))));
    cluster.write_err(redeem_code("first", Some("anna")));
    let reason = cluster.write_err(redeem_code("second", None));
    assert!(reason.contains("choose a name"), "{reason}");
    // The code stays valid if the name is rejected.
    cluster.write_err(redeem_code("second", Some("admin")));
    cluster.write_ok(redeem_code("second", Some("anna")));
    assert_eq!(cluster.state.grant_of("anna"), Some(&Grant::Global(Role::Admin)));
    assert_eq!(cluster.state.people.setup_code, None);
    cluster.write_err(redeem_code("second", Some("ben")));
    cluster.write_ok(Command::Access(Access::SetupCode(code("third"))));
    cluster.clock += HOUR;
    cluster.write_err(redeem_code("third", Some("ben")));
}

#[test]
fn protects_the_last_admin() {
    let mut cluster = Cluster::new();
    cluster.create_projects(&["shop"]);
    // None of these counts as a remaining admin: a user without a password, an expiring token, a
    // project-level admin.
    let Resource::User(anna) = cluster.write_ok(add_user("anna", Role::Admin)) else { panic!() };
    cluster.write_ok(token("brief", Role::Admin, Some(HOUR)));
    cluster.write_ok(token("part", project_grant("shop", Role::Admin), None));
    let reason = cluster.write_err(revoke_token(1));
    assert!(reason.contains("last admin") && reason.contains("temps tokens create"), "{reason}");
    assert_eq!(cluster.state.tokens.len(), 3);

    cluster.write_ok(redeem_code("code of anna", None));
    cluster.write_ok(revoke_token(1));
    let outcome = cluster.write(revoke_token(1)).outcome;
    assert!(matches!(outcome, Outcome::Rejected(Rejection::NotFound { .. })), "{outcome:?}");
    for command in [set_disabled(anna, true), demote(anna), reset_password(anna), remove_user(anna)] {
        let users_before = cluster.state.people.clone();
        let reason = cluster.write_err(command);
        assert!(reason.contains("anna is the last admin"), "{reason}");
        assert_eq!(cluster.state.people, users_before, "a refusal changes nothing");
    }
    let ben = cluster.add_active_user("ben", Role::Admin);
    cluster.write_ok(demote(anna));
    cluster.write_err(remove_user(ben));
    cluster.write_ok(remove_user(anna));
}

#[test]
fn disabling_user_or_changing_password_ends_sessions() {
    let mut cluster = Cluster::new();
    let (anna, ben) =
        (cluster.add_active_user("anna", Role::Deployer), cluster.add_active_user("ben", Role::Viewer));
    let ben_session = cluster.sign_in(ben);
    for command in [set_disabled(anna, true), reset_password(anna), redeem_code("another code", None)] {
        cluster.write_ok(set_disabled(anna, false));
        if cluster.state.people.by_id[&anna].password.is_some() {
            cluster.sign_in(anna);
            assert_eq!(cluster.sessions().len(), 2);
        }
        cluster.write_ok(command);
        assert_eq!(cluster.sessions().iter().map(|s| s.id).collect::<Vec<_>>(), [ben_session]);
    }
    cluster.sign_in(anna);
    assert!(matches!(cluster.write(set_disabled(anna, false)).outcome, Outcome::NoChange(_)));
    assert_eq!(cluster.sessions().len(), 2, "a no-op update keeps all sessions");
    cluster.write_ok(remove_user(anna));
    assert_eq!(cluster.sessions().len(), 1);
    cluster.write_ok(Command::Access(Access::SignOut { session: ben_session }));
    assert!(cluster.sessions().is_empty());
}

#[test]
fn own_password_change_replaces_all_sessions_and_works_once() {
    let mut cluster = Cluster::new();
    let (anna, ben) =
        (cluster.add_active_user("anna", Role::Admin), cluster.add_active_user("ben", Role::Viewer));
    for user in [anna, anna, ben] {
        cluster.sign_in(user);
    }
    let password = Redacted("$argon2id$NEW".to_owned());
    let change = Command::Access(Access::ChangePassword {
        user: anna,
        password_index: cluster.state.people.by_id[&anna].password_index,
        password: password.clone(),
        hash: "new".to_owned(),
        kind: Default::default(),
    });
    cluster.write_ok(change.clone());
    assert_eq!(cluster.state.people.by_id[&anna].password, Some(password));
    let sessions: Vec<_> = cluster.sessions().iter().map(|s| (s.user, s.hash == "new")).collect();
    assert_eq!(sessions, [(ben, false), (anna, true)]);
    assert!(cluster.write_err(change).contains("changed a moment ago"));
}

#[test]
fn rejects_sign_in_after_concurrent_password_change() {
    let mut cluster = Cluster::new();
    let anna = cluster.add_active_user("anna", Role::Deployer);
    let password_index = cluster.state.people.by_id[&anna].password_index;
    cluster.write_ok(reset_password(anna));
    assert!(cluster.try_sign_in(anna).result().is_err(), "sign-in fails without a password");
    cluster.write_ok(redeem_code("another code", None));
    let hash = "x".to_owned();
    let reason = cluster.write_err(Command::Access(Access::SignIn {
        user: anna,
        password_index,
        hash,
        kind: Default::default(),
    }));
    assert!(reason.contains("changed a moment ago"), "{reason}");
    cluster.sign_in(anna);
    cluster.write_ok(set_disabled(anna, true));
    assert!(cluster.try_sign_in(anna).result().is_err());
    assert!(cluster.write_err(reset_password(anna)).contains("enable the account first"));
}

#[test]
fn sessions_expire_and_are_limited_to_ten_per_user() {
    let mut cluster = Cluster::new();
    let anna = cluster.add_active_user("anna", Role::Deployer);
    let first_session = cluster.sign_in(anna);
    let renew_command = Command::Access(Access::RenewSession { session: first_session });
    let is_valid = |cluster: &Cluster| {
        cluster.state.people.sessions[&first_session].is_valid(cluster.clock, cluster.clock)
    };
    let start = cluster.clock;
    while cluster.clock + SESSION_IDLE_TIMEOUT - 1 < start + MAX_SESSION_LIFETIME {
        cluster.clock += SESSION_IDLE_TIMEOUT - 1;
        assert!(is_valid(&cluster));
        cluster.write_ok(renew_command.clone());
    }
    cluster.clock = start + MAX_SESSION_LIFETIME;
    assert!(!is_valid(&cluster), "an active session still expires at its maximum lifetime");
    assert!(cluster.write_err(renew_command).contains("has ended"));

    let idle_session = cluster.sign_in(anna);
    assert_eq!(cluster.sessions().len(), 1, "expired sessions are removed");
    cluster.clock += SESSION_IDLE_TIMEOUT;
    assert!(!cluster.state.people.sessions[&idle_session].is_valid(cluster.clock, cluster.clock));

    let created_ids: Vec<_> = (0..11).map(|_| cluster.sign_in(anna)).collect();
    let remaining_ids: Vec<_> = cluster.sessions().iter().map(|session| session.id).collect();
    assert_eq!(remaining_ids, created_ids[1..]);
}

#[test]
fn hides_project_name_from_callers_without_access() {
    let mut cluster = Cluster::new();
    cluster.create_projects(&["hidden", "shop"]);
    let add_domain = |project: &str| Command::AddDomain {
        project: project.to_owned(),
        environment: "production".to_owned(),
        name: "www.shop.example".to_owned(),
    };
    cluster.write_ok(add_domain("hidden"));
    assert!(cluster.write_err(add_domain("shop")).contains("\"hidden\""));
    // The test cluster runs every command as the actor "ann".
    cluster.write_ok(token("ann", project_grant("shop", Role::Deployer), None));
    let reason = cluster.write_err(add_domain("shop"));
    assert!(reason.contains("belongs to another project") && !reason.contains("hidden"), "{reason}");
}

/// Returns a cluster with a token, a join token, a code and a session that last 1, 2, 3 and 12 hours.
fn with_credentials(format: u16) -> Cluster {
    let mut cluster = Cluster { clock: HOUR, ..Cluster::default() };
    for command in [
        add_user("anna", Role::Admin),
        redeem_code("code of anna", None),
        Command::Access(Access::SignIn {
            user: UserId(1),
            password_index: 2,
            hash: "s".to_owned(),
            kind: Default::default(),
        }),
        token("ci", Role::Admin, Some(HOUR)),
        Command::CreateJoinToken { hash: "j".to_owned(), ttl: 2 * HOUR, uses: 1 },
        Command::Access(Access::SetupCode(NewCode { hash: "c".to_owned(), ttl: 3 * HOUR })),
    ] {
        cluster.write_as_in_format(format, "anna", command);
    }
    cluster
}

/// Counts the credentials that a restarted cluster accepts.
fn count_valid(state: &ClusterState, wall_now: u64) -> usize {
    let now = state.clock;
    state.tokens.values().filter(|token| token.is_valid(now, wall_now)).count()
        + state.join_tokens.values().filter(|token| token.check_usable(now, wall_now).is_ok()).count()
        + state.people.setup_code.iter().filter(|code| code.time_left(now, wall_now) > 0).count()
        + state.people.sessions.values().filter(|session| session.is_valid(now, wall_now)).count()
}

#[test]
fn every_expiry_is_recorded_at_once() {
    let mut cluster = with_credentials(FORMAT_0_17);
    // Shift the periodic entries, so that none coincides with an expiry.
    let mut next = Some(cluster.clock + 1);
    let mut first_seen = BTreeMap::new();
    while let Some(at) = next {
        cluster.clock = at;
        cluster.write_ok(Command::Plan { revision: cluster.state.revision, actions: Vec::new() });
        first_seen.entry(count_valid(&cluster.state, 0)).or_insert(at - HOUR);
        next = if at % HOUR == 0 { Some(at + 1) } else { next_clock_record(&cluster.state) };
    }
    assert!(first_seen.into_values().eq([12 * HOUR, 3 * HOUR, 2 * HOUR, HOUR, 1]));
}

#[test]
fn downtime_extends_no_credential_by_more_than_a_day() {
    let mut upgraded = with_credentials(FORMAT_0_16);
    let old_token = &upgraded.state.tokens[&TokenId(1)];
    assert_eq!((old_token.wall_expires_at, &old_token.creator), (None, &None));
    upgraded.write_as("planner", Command::Upgrade);
    for cluster in [with_credentials(FORMAT_0_17), upgraded] {
        let counts =
            [0, 1, 2, 3, 12].map(|hours| count_valid(&cluster.state, cluster.clock + (24 + hours) * HOUR));
        assert_eq!(counts, [4, 3, 2, 1, 0]);
    }
}
