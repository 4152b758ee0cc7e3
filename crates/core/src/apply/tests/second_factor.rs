//! Tests of second factors. Nodes that check codes at the same time rely on these rules.

use super::Cluster;
use super::access::{reset_password, revoke_token};
use crate::command::{Access, CodeSignIn, Command, SecondFactorCommand};
use crate::model::{Redacted, Role, UserId};

impl Cluster {
    fn accepts_factor_command(&mut self, command: SecondFactorCommand) -> bool {
        self.write(Command::Access(Access::SecondFactor(command))).result().is_ok()
    }

    fn code_sign_in(&self, user: UserId, step: u64) -> CodeSignIn {
        let password_index = self.state.people.by_id[&user].password_index;
        CodeSignIn {
            user,
            password_index,
            hash: format!("session at {}", self.state.index),
            step,
            kind: Default::default(),
        }
    }

    fn enrolment(&self, user: UserId) -> SecondFactorCommand {
        SecondFactorCommand::Enrol {
            key: Redacted("sealed".to_owned()),
            sign_in: self.code_sign_in(user, 10),
        }
    }

    fn accepts_step(&mut self, user: UserId, step: u64) -> bool {
        self.accepts_factor_command(SecondFactorCommand::SignIn(self.code_sign_in(user, step)))
    }
}

#[test]
fn code_works_once_and_wrong_codes_lock_for_ever_longer() {
    let mut cluster = Cluster::new();
    let user = cluster.add_active_user("anna", Role::Viewer);
    let enrolment = cluster.enrolment(user);
    assert_eq!(
        [enrolment.clone(), enrolment].map(|command| cluster.accepts_factor_command(command)),
        [true, false]
    );
    assert!(cluster.try_sign_in(user).result().is_err(), "the password alone");
    assert_eq!([10, 12, 12, 11].map(|step| cluster.accepts_step(user, step)), [false, true, false, false]);

    (0..4).for_each(|_| assert!(cluster.accepts_factor_command(SecondFactorCommand::WrongCode { user })));
    for lockout in [30_000, 60_000, 120_000] {
        assert!(cluster.accepts_factor_command(SecondFactorCommand::WrongCode { user }));
        cluster.clock += lockout - 5_000;
        assert!(!cluster.accepts_step(user, 13));
        assert!(!cluster.accepts_factor_command(SecondFactorCommand::WrongCode { user }));
        cluster.clock += 5_000;
    }
    assert!(cluster.accepts_step(user, 13));
    let enrolment = cluster.enrolment(user);
    cluster.write_ok(reset_password(user));
    assert!(!cluster.accepts_step(user, 14) && !cluster.accepts_factor_command(enrolment));
}

#[test]
fn requirement_leaves_an_admin_and_no_session_without_a_code() {
    let mut cluster = Cluster::new();
    let [anna, ben] = ["anna", "ben"].map(|name| cluster.add_active_user(name, Role::Admin));
    cluster.write_ok(revoke_token(1));
    cluster.try_sign_in(ben).result().unwrap();
    assert!(!cluster.accepts_factor_command(SecondFactorCommand::Require { required: true }));
    assert!(cluster.accepts_factor_command(cluster.enrolment(anna)));
    assert!(cluster.accepts_factor_command(SecondFactorCommand::Require { required: true }));
    assert!(cluster.state.people.sessions.values().map(|session| session.user).eq([anna]));
    assert!(cluster.try_sign_in(ben).result().is_err());
    assert!(cluster.write(reset_password(anna)).result().is_err(), "ben cannot sign in");
}
