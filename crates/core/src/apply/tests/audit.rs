//! Tests for the audit log.

use super::access::{add_user, project_grant, redeem_code, token};
use super::settings::set_settings;
use super::{Cluster, deploy, new_node, spec};
use crate::apply::apply;
use crate::audit::{MAX_ENTRIES, format_actor, verify_chain};
use crate::command::{Access, Action, Command, Entry, LOG_FORMAT, Observation};
use crate::model::{AuditEntry, DeploymentId, NodeId, Redacted, Role, TokenId};

impl Cluster {
    fn audit_entries(&self) -> Vec<AuditEntry> {
        self.state.audit.entries.values().map(|entry| entry.as_ref().clone()).collect()
    }

    /// Returns the newest audit entry, formatted as one line.
    fn newest_audit_line(&self) -> String {
        self.state.audit.entries.values().last().map(|entry| format_entry(entry)).unwrap_or_default()
    }

    pub(super) fn write_as(&mut self, actor: &str, command: Command) {
        self.write_as_in_format(LOG_FORMAT, actor, command);
    }

    pub(super) fn write_as_in_format(&mut self, version: u16, actor: &str, command: Command) {
        let wall_time = self.clock;
        let entry =
            Entry { version, clock: self.clock, wall_time, key: None, actor: actor.to_owned(), command };
        let index = self.state.index + 1;
        apply(&mut self.state, index, &entry);
    }
}

fn format_entry(entry: &AuditEntry) -> String {
    let (outcome, reason) = entry.outcome.label_and_reason();
    let project = entry.project.as_deref().unwrap_or("-");
    let address = entry.address.as_deref().unwrap_or("-");
    let kind = entry.kind.as_str();
    format!(
        "{kind} {} {address} | {} | {project} | {} | {outcome}{reason}",
        entry.actor, entry.operation, entry.object
    )
}

#[test]
fn records_each_requested_change_once() {
    let mut cluster = Cluster::new();
    let lines: Vec<_> = cluster.audit_entries().iter().map(format_entry).collect();
    assert_eq!(
        lines,
        ["cluster ann - | cluster found | - | localhost | done", "node n1 - | node join | - | n1 | done"],
        "node reports are not audited"
    );
    cluster.create_projects(&["shop"]);
    cluster.write_ok(add_user("anna", project_grant("shop", Role::Deployer)));
    assert_eq!(cluster.newest_audit_line(), "cluster ann - | person add | - | anna: deployer in shop | done");
    cluster.write_ok(redeem_code("code of anna", None));
    assert_eq!(cluster.newest_audit_line(), "person ann - | password set | - | anna | done");
    cluster.write_ok(token("ann", Role::Admin, None));

    let initial_count = cluster.audit_entries().len();
    cluster.write_with_key(Some("k"), deploy('a', spec()));
    assert_eq!(cluster.newest_audit_line(), "token ann - | deploy | shop | shop (production) #1 | done");
    cluster.write_with_key(Some("k"), deploy('a', spec()));
    assert_eq!(
        cluster.audit_entries().len(),
        initial_count + 1,
        "a retry with the same key is recorded once"
    );
    cluster.write(deploy('a', spec()));
    assert_eq!(cluster.newest_audit_line(), "token ann - | deploy | shop | shop (production) | no change");
    cluster.apply_action(Action::Begin { deployment: DeploymentId(1) });
    cluster.observe(9, Observation::Applied { index: 1 });
    cluster.write_ok(Command::Liveness { lost: vec![NodeId(1)], returned: vec![] });
    cluster.write(Command::AddNode(new_node("n1", None)));
    assert_eq!(
        cluster.audit_entries().len(),
        initial_count + 2,
        "plans, reports and repeated joins are not audited"
    );

    cluster.write_as(
        &format_actor("anna", Some("192.0.2.7")),
        Command::Cancel { deployment: DeploymentId(1), basis: None },
    );
    assert_eq!(cluster.newest_audit_line(), "person anna 192.0.2.7 | deployment cancel | shop | #1 | done");
    assert_eq!(cluster.state.deployments[&DeploymentId(1)].cancelled_by.as_deref(), Some("anna"));
    cluster.write_as("anna", Command::Cancel { deployment: DeploymentId(7), basis: None });
    assert_eq!(
        cluster.newest_audit_line(),
        "person anna - | deployment cancel | - | #7 | refusedthere is no deployment #7"
    );
    cluster.write_ok(Command::Liveness { lost: vec![], returned: vec![NodeId(1)] });
    cluster
        .write_as("ann", Command::Redeploy { deployment: DeploymentId(1), no_rollback: false, basis: None });
    assert_eq!(
        cluster.newest_audit_line(),
        "token ann - | redeploy | shop | shop (production) as 1 #2 | done"
    );
    cluster
        .write_as("ann", Command::Redeploy { deployment: DeploymentId(7), no_rollback: false, basis: None });
    assert_eq!(
        cluster.newest_audit_line(),
        "token ann - | redeploy | - | #7 | refusedthere is no deployment #7"
    );
    cluster.write_as("ann", set_settings(&["health.path=/up"], &["deploy.deadline"]));
    assert_eq!(
        cluster.newest_audit_line(),
        "token ann - | settings set | shop | shop (production): set health.path = /up, unset deploy.deadline | done"
    );
    // An actor who revokes their own token is still recorded.
    cluster.write_ok(token("other", Role::Admin, None));
    let ann_token_id = cluster.state.tokens.values().find(|token| token.name == "ann").unwrap().id;
    cluster.write_ok(Command::Access(Access::RevokeToken { token: ann_token_id }));
    assert_eq!(cluster.newest_audit_line(), "token ann - | token revoke | - | ann | done");
    assert_eq!(
        verify_chain("", &cluster.audit_entries()),
        Ok(cluster.audit_entries().last().unwrap().hash.clone())
    );
}

#[test]
fn records_secret_names_but_not_values() {
    let mut cluster = Cluster::new();
    cluster.create_projects(&["shop"]);
    cluster.write_ok(Command::SetVariables {
        project: "shop".to_owned(),
        environment: "production".to_owned(),
        set: [("KEY".to_owned(), Redacted("CANARY".to_owned()))].into(),
        remove: vec!["OLD".to_owned()],
    });
    assert!(
        cluster.newest_audit_line().contains("| shop (production): set KEY, remove OLD |"),
        "{}",
        cluster.newest_audit_line()
    );
    let acme_command = |directory: &str| Command::SetAcme {
        acme: Some(crate::model::Acme {
            dns: None,
            directory: directory.to_owned(),
            contact: None,
            root_cert: None,
            account: None,
            external_account: None,
            profile: None,
        }),
        basis: None,
    };
    cluster.write_ok(acme_command("https://user:CANARY@ca.example:14000/dir/CANARY?CANARY"));
    assert!(
        cluster.newest_audit_line().contains("| acme set | - | ca.example:14000 |"),
        "{}",
        cluster.newest_audit_line()
    );
    cluster.write_err(acme_command("CANARY\x1b[2J"));
    cluster.write_ok(Command::SetAcme { acme: None, basis: None });
    let dump = format!("{:?}", &cluster.audit_entries()[..cluster.audit_entries().len() - 2]);
    assert!(!dump.contains("CANARY"), "{dump}");
    assert!(!format!("{:?}", cluster.audit_entries()).contains('\x1b'));
}

#[test]
fn detects_modified_missing_and_inserted_entries() {
    let mut cluster = Cluster::new();
    for n in 0..5 {
        cluster.write_ok(Command::CreateProject { name: format!("p{n}") });
    }
    let entries = cluster.audit_entries();
    assert!(verify_chain("", &entries).is_ok());
    let third_index = entries[2].index;
    for tamper in [
        |e: &mut AuditEntry| e.actor = "eve".to_owned(),
        |e: &mut AuditEntry| e.object.push('x'),
        |e: &mut AuditEntry| e.wall_time += 1,
        |e: &mut AuditEntry| e.address = Some("192.0.2.1".to_owned()),
        |e: &mut AuditEntry| e.project = None,
        // Moving text from one field to the next also changes the hash.
        |e: &mut AuditEntry| {
            let last_char = e.actor.pop().unwrap();
            e.address = Some(last_char.to_string());
        },
    ] {
        let mut tampered_entries = entries.clone();
        tamper(&mut tampered_entries[2]);
        assert_eq!(verify_chain("", &tampered_entries), Err(third_index));
    }
    let mut tampered_entries = entries.clone();
    tampered_entries.remove(2);
    assert_eq!(verify_chain("", &tampered_entries), Err(entries[3].index));
    let mut tampered_entries = entries.clone();
    tampered_entries.insert(2, entries[1].clone());
    assert!(verify_chain("", &tampered_entries).is_err());
    assert_eq!(verify_chain("00", &entries), Err(entries[0].index));
}

#[test]
fn hash_chain_stays_verifiable_after_pruning() {
    let mut cluster = Cluster::new();
    let (mut oldest_entries, mut count) = (cluster.audit_entries(), MAX_ENTRIES + 20);
    count -= oldest_entries.len();
    for n in 0..count {
        cluster.write(Command::Access(Access::RevokeToken { token: TokenId(1_000 + n as u64) }));
        oldest_entries.extend((oldest_entries.len() < 21).then(|| cluster.audit_entries().pop().unwrap()));
    }
    let audit = &cluster.state.audit;
    assert_eq!((audit.entries.len(), audit.older.len(), audit.pruned), (MAX_ENTRIES, 20, 0));
    assert_eq!(verify_chain("", &oldest_entries[..20]).as_ref(), Ok(&audit.base_hash));
    assert!(verify_chain(&audit.base_hash, audit.entries.values().map(AsRef::as_ref)).is_ok());
}
