//! Time-based one-time passwords (TOTP, RFC 6238) as the second step of a sign-in.
//!
//! Between the two steps, the browser holds an encrypted [`Challenge`]. Any node can therefore complete the
//! sign-in, and the cluster stores nothing until the user enters a correct code.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};
use temps_core::command::{Access, CodeSignIn, SecondFactorCommand};
use temps_core::model::{ClusterState, Index, Millis, Redacted, SessionKind, User, UserId};
use temps_identity::seal::Seal;
use temps_identity::token::SessionSecret;
use tonic::Status;
use totp_rs::{Algorithm, Builder, Secret};

use super::sessions::propose_access_change;
use crate::context::ApiContext;
use crate::result::ApiResult;

/// Labels that bind each encrypted value to its purpose. Never change them, or existing values cannot be
/// decrypted.
const KEY_PURPOSE: &str = "the key of a second factor";
const CHALLENGE_PURPOSE: &str = "an unfinished sign-in";
/// How long a challenge is valid. It leaves enough time to install an authenticator app.
const CHALLENGE_TTL: Millis = 15 * 60 * 1_000;
/// The number of digits in a TOTP code. Codes use 6 digits, 30-second steps and SHA-1, because no other
/// combination works in all authenticator apps.
const DIGITS: u8 = 6;
const STEP_SECONDS: u64 = 30;

/// Proof that a user has passed the first step of a sign-in, and must now enter a TOTP code.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Challenge {
    user: UserId,
    pub(crate) name: String,
    password_index: Index,
    /// The expiry time on the cluster clock.
    expires_at: Millis,
    /// The new TOTP key, in Base32, if the user is setting up an authenticator app.
    new_key: Option<Redacted>,
}

impl Challenge {
    pub(crate) fn for_sign_in(context: &ApiContext, user: &User) -> Self {
        let expires_at = context.ledger.now().saturating_add(CHALLENGE_TTL);
        Self {
            user: user.id,
            name: user.name.clone(),
            password_index: user.password_index,
            expires_at,
            new_key: None,
        }
    }

    /// Creates a challenge with a new TOTP key. Anyone who has this challenge can replace the user's second
    /// factor.
    pub(crate) fn for_enrolment(context: &ApiContext, user: &User) -> Self {
        let key = Secret::new_stack(rand::random()).to_base32();
        Self { new_key: Some(Redacted(key)), ..Self::for_sign_in(context, user) }
    }

    pub(crate) fn seal(&self, context: &ApiContext) -> ApiResult<String> {
        let json = serde_json::to_string(self).map_err(internal_error)?;
        Ok(Seal::from_identity(&context.identity).seal(CHALLENGE_PURPOSE, &json).map_err(internal_error)?.0)
    }

    /// Decrypts a challenge. Returns `None` if this cluster did not issue it, or if it has expired.
    pub(crate) fn open(context: &ApiContext, text: &str) -> Option<Self> {
        let json = Seal::from_identity(&context.identity)
            .open(CHALLENGE_PURPOSE, &Redacted(text.to_owned()))
            .ok()?;
        serde_json::from_str(&json)
            .ok()
            .filter(|challenge: &Self| context.ledger.now() < challenge.expires_at)
    }

    /// Returns the new TOTP key to show to the user. Returns `None` once the key is in use, so that
    /// resubmitting the form cannot reveal it.
    pub(crate) fn pending_key(&self, state: &ClusterState) -> Option<&str> {
        self.unchanged_user(state).and(self.new_key.as_ref()).map(|key| key.0.as_str())
    }

    fn unchanged_user<'a>(&self, state: &'a ClusterState) -> Option<&'a User> {
        let user = state.people.by_id.get(&self.user)?;
        (user.password_index == self.password_index && user.password.is_some() && !user.disabled)
            .then_some(user)
    }

    /// Completes the sign-in and returns the new session's secret, if the TOTP `code` is correct. If the user
    /// is setting up an authenticator app, also stores the new key.
    pub(crate) async fn answer(
        &self,
        context: &ApiContext,
        code: &str,
        client_ip: Option<IpAddr>,
        kind: SessionKind,
    ) -> ApiResult<SessionSecret> {
        let outdated_error =
            || Status::unauthenticated("your account has changed in the meantime; sign in again");
        let state = context.read_fresh().await?;
        let user = self.unchanged_user(&state).ok_or_else(outdated_error)?;
        let (seal, now) = (Seal::from_identity(&context.identity), temps_ledger::wall_clock() / 1_000);
        let secret = SessionSecret::random(context.newest_ca()?);
        let sign_in = |step| CodeSignIn {
            user: self.user,
            password_index: self.password_index,
            hash: secret.hash(),
            step,
            kind,
        };
        let propose =
            |command| propose_access_change(context, &self.name, client_ip, Access::SecondFactor(command));

        if let Some(Redacted(key)) = &self.new_key {
            let step = matching_step(key, code, now)?
                .ok_or_else(|| wrong_code_error("the code is wrong; check the key"))?;
            let key = seal.seal(KEY_PURPOSE, key).map_err(internal_error)?;
            propose(SecondFactorCommand::Enrol { key, sign_in: sign_in(step) }).await?;
            return Ok(secret);
        }
        let factor = user.second_factor.as_ref().ok_or_else(outdated_error)?;
        if let Some(reason) = factor.lockout(context.ledger.now().max(state.clock)) {
            return Err(Status::resource_exhausted(reason));
        }
        let key = seal.open(KEY_PURPOSE, &factor.key).map_err(internal_error)?;
        let Some(step) = matching_step(&key, code, now)?.filter(|step| *step > factor.last_step) else {
            propose(SecondFactorCommand::WrongCode { user: self.user }).await?;
            return Err(wrong_code_error("the code is wrong or was used already; enter the next one"));
        };
        propose(SecondFactorCommand::SignIn(sign_in(step))).await?;
        Ok(secret)
    }
}

/// Returns the `otpauth://` URL that authenticator apps read from a QR code.
pub(crate) fn enrolment_url(key: &str, name: &str, cluster_domain: &str) -> ApiResult<String> {
    let builder =
        generator(key)?.with_issuer(Some(format!("Temps {cluster_domain}"))).with_account_name(name);
    builder.build().map_err(internal_error)?.to_url().map_err(internal_error)
}

/// Returns the time step for which `code` is valid. Accepts the step at the Unix time `seconds` and its two
/// neighbours, to allow for slow typing and clock skew.
fn matching_step(key: &str, code: &str, seconds: u64) -> ApiResult<Option<u64>> {
    let totp = generator(key)?.build().map_err(internal_error)?;
    let code = code.replace(' ', "");
    let step = seconds / STEP_SECONDS;
    Ok((step.saturating_sub(1)..=step + 1).rfind(|step| totp.check(&code, step * STEP_SECONDS).is_some()))
}

fn generator(key: &str) -> ApiResult<Builder> {
    let key = Secret::try_from_base32(key).map_err(internal_error)?;
    let builder = Builder::new().with_secret(key).with_algorithm(Algorithm::SHA1).with_digits(DIGITS);
    Ok(builder.with_step_duration(STEP_SECONDS).with_skew(0))
}

/// Returns the error for a wrong TOTP code. It includes this node's time, so that the user can spot a wrong
/// clock, which would make every code fail.
fn wrong_code_error(problem: &str) -> Status {
    let time = jiff::Timestamp::now().strftime("%F %T UTC");
    Status::unauthenticated(format!(
        "{problem}. This node's time is {time}; if your device's differs, correct the wrong clock or use another node"
    ))
}

fn internal_error(error: impl std::fmt::Display) -> Status {
    Status::internal(format!("the second factor cannot be checked: {error}"))
}

#[cfg(test)]
mod tests {
    use super::matching_step;

    /// Uses the last six digits of the SHA-1 test vectors in appendix B of RFC 6238.
    #[test]
    fn accepts_rfc_6238_vectors_within_one_step() {
        let key = "GEZDGNBVGY3TQOJQGEZDGNBVGY3TQOJQ";
        for (time, code) in
            [(1_111_111_109, "081804"), (1_234_567_890, "005 924"), (20_000_000_000, "353130")]
        {
            let steps = [time - 60, time - 30, time, time + 30, time + 60]
                .map(|now| matching_step(key, code, now).unwrap());
            let step = Some(time / 30);
            assert_eq!(steps, [None, step, step, step, None], "{code}");
            assert_eq!(matching_step(key, "", time).unwrap(), None);
        }
    }
}
