//! Applies the commands for two-factor authentication.
//!
//! The replicated state records which codes were used and how many guesses failed. Each code therefore works
//! only once, and the limit on guesses applies to the whole cluster, even if several nodes check codes at the
//! same time.

use super::{denied_error, has_admin};
use crate::apply::{ApplyContext, ApplyResult, done, invalid, unchanged};
use crate::backoff;
use crate::command::{CodeSignIn, Rejection, SecondFactorCommand};
use crate::model::{DAY, Millis, Redacted, SecondFactor, UserId};

const MAX_SEALED_KEY_LEN: usize = 256;
/// Number of consecutive wrong codes that start a lockout. Each further wrong code doubles the lockout's
/// length.
const MAX_FAILURES: u32 = 5;
const INITIAL_LOCKOUT: Millis = 30_000;
const MAX_LOCKOUT: Millis = DAY;

impl ApplyContext<'_> {
    pub(super) fn apply_second_factor(&mut self, command: &SecondFactorCommand) -> ApplyResult {
        match command {
            SecondFactorCommand::Enrol { key, sign_in } => self.enrol(key, sign_in),
            SecondFactorCommand::SignIn(sign_in) => self.sign_in_with_code(sign_in),
            SecondFactorCommand::WrongCode { user } => self.count_wrong_code(*user),
            SecondFactorCommand::Require { required }
                if *required == self.state.people.requires_second_factor =>
            {
                unchanged()
            }
            SecondFactorCommand::Require { required: true } => self.require_second_factor(),
            SecondFactorCommand::Require { required: false } => {
                self.state.people.requires_second_factor = false;
                done()
            }
        }
    }

    fn enrol(&mut self, key: &Redacted, sign_in: &CodeSignIn) -> ApplyResult {
        if key.0.is_empty() || key.0.len() > MAX_SEALED_KEY_LEN {
            return Err(invalid("invalid key of a second factor"));
        }
        self.check_sign_in(sign_in.user, sign_in.password_index, &sign_in.hash)?;
        if let Some(user) = self.state.people.by_id.get_mut(&sign_in.user) {
            user.second_factor = Some(SecondFactor {
                key: key.clone(),
                last_step: sign_in.step,
                failures: 0,
                locked_until: 0,
            });
            user.password_index = self.index;
        }
        self.remove_sessions(sign_in.user);
        self.start_user_session(sign_in.user, &sign_in.hash, sign_in.kind)
    }

    fn sign_in_with_code(&mut self, sign_in: &CodeSignIn) -> ApplyResult {
        self.check_sign_in(sign_in.user, sign_in.password_index, &sign_in.hash)?;
        let factor = self.unlocked_factor(sign_in.user)?;
        if sign_in.step <= factor.last_step {
            return Err(denied_error("the code was used already; wait for the next one"));
        }
        factor.last_step = sign_in.step;
        factor.failures = 0;
        self.start_user_session(sign_in.user, &sign_in.hash, sign_in.kind)
    }

    fn count_wrong_code(&mut self, user: UserId) -> ApplyResult {
        let clock = self.state.clock;
        let factor = self.unlocked_factor(user)?;
        factor.failures = factor.failures.saturating_add(1);
        if let Some(excess) = factor.failures.checked_sub(MAX_FAILURES) {
            factor.locked_until = clock.saturating_add(backoff::delay(INITIAL_LOCKOUT, MAX_LOCKOUT, excess));
        }
        done()
    }

    /// Returns the user's second factor, unless it is locked. During a lockout, right and wrong codes get the same
    /// rejection.
    fn unlocked_factor(&mut self, id: UserId) -> Result<&mut SecondFactor, Rejection> {
        let clock = self.state.clock;
        let factor = self.state.people.by_id.get_mut(&id).and_then(|user| user.second_factor.as_mut());
        let factor =
            factor.ok_or_else(|| denied_error("this account has no second factor; sign in again"))?;
        match factor.lockout(clock) {
            Some(reason) => Err(Rejection::Denied { reason }),
            None => Ok(factor),
        }
    }

    fn require_second_factor(&mut self) -> ApplyResult {
        self.state.people.requires_second_factor = true;
        if !has_admin(self.state) {
            self.state.people.requires_second_factor = false;
            let reason = "no admin has a second factor or a token that never expires, so this would lock everyone out; first set up a second factor on the dashboard's Account page";
            return Err(Rejection::Conflict { reason: reason.to_owned() });
        }
        let users = &mut self.state.people;
        let has_factor = |id: &UserId| users.by_id.get(id).is_some_and(|user| user.second_factor.is_some());
        users.sessions.retain(|_, session| has_factor(&session.user));
        done()
    }
}
