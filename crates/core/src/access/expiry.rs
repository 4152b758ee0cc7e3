//! Decides when tokens, join tokens, sessions and one-time codes expire.
//!
//! A credential normally expires by the cluster clock. That clock stops while the cluster is down, so each
//! credential also has a later deadline on the wall clock. Passing the wall-clock deadline does not change
//! the stored state. If the wall clock was wrong, the credential therefore works again once the clock is
//! corrected.

use crate::model::{
    ClusterState, DAY, JoinToken, Millis, OneTimeCode, SESSION_IDLE_TIMEOUT, Session, SessionKind, Token,
};

/// How far a wall clock may run ahead without making credentials expire early. One day covers a clock that is
/// wrongly set to local time instead of UTC.
const WALL_CLOCK_TOLERANCE: Millis = DAY;
/// Maximum interval between log entries while any credential has an expiry time in the future. After a
/// restart of all nodes, the cluster clock resumes from the last entry. A restart therefore extends a
/// credential's lifetime by at most this interval, plus the downtime.
const CLOCK_RECORD_INTERVAL: Millis = 5 * 60_000;

/// Returns the time until a token expires: 0 if it has expired, `None` if it never does.
#[must_use]
pub fn token_time_left(state: &ClusterState, token: &Token, now: Millis, wall_now: Millis) -> Option<Millis> {
    token.time_left(now.max(state.clock), wall_now)
}

/// Returns the cluster time at which the leader must write a log entry, even if nothing has changed. After a
/// restart, the cluster clock resumes from the last entry. Without a new entry, a credential that expired
/// since then would become valid again.
#[must_use]
pub fn next_clock_record(state: &ClusterState) -> Option<Millis> {
    let people = &state.people;
    let codes = people.by_id.values().flat_map(|user| &user.code).chain(&people.setup_code);
    let expiry_times = codes
        .map(|code| code.expires_at)
        .chain(people.sessions.values().map(Session::ends_at))
        .chain(state.tokens.values().filter_map(|token| token.expires_at))
        .chain(state.join_tokens.values().filter(|token| token.uses > 0).map(|token| token.expires_at));
    let next_expiry = expiry_times.filter(|at| *at > state.clock).min()?;
    Some(next_expiry.min(state.clock.saturating_add(CLOCK_RECORD_INTERVAL)))
}

impl Token {
    #[must_use]
    pub fn is_valid(&self, now: Millis, wall_now: Millis) -> bool {
        self.time_left(now, wall_now) != Some(0)
    }

    /// Returns the time from the token's creation to its expiry. Returns `None` if the token never expires,
    /// or if it was created before log format 22.
    #[must_use]
    pub fn lifetime(&self) -> Option<Millis> {
        self.wall_expires_at.map(|at| at.saturating_sub(self.created))
    }

    fn time_left(&self, now: Millis, wall_now: Millis) -> Option<Millis> {
        self.expires_at.map(|at| time_left(at, self.wall_expires_at, now, wall_now))
    }
}

impl JoinToken {
    /// Checks that the token can admit another node.
    ///
    /// # Errors
    /// Fails if the token is used up or has expired.
    pub fn check_usable(&self, now: Millis, wall_now: Millis) -> Result<(), &'static str> {
        if self.uses == 0 {
            return Err("the join token was already used");
        }
        if time_left(self.expires_at, self.wall_expires_at, now, wall_now) == 0 {
            return Err("the join token has expired");
        }
        Ok(())
    }
}

impl OneTimeCode {
    /// Returns the time until the code expires, or 0 if it has expired.
    #[must_use]
    pub fn time_left(&self, now: Millis, wall_now: Millis) -> Millis {
        time_left(self.expires_at, self.wall_expires_at, now, wall_now)
    }
}

impl Session {
    #[must_use]
    pub fn is_valid(&self, now: Millis, wall_now: Millis) -> bool {
        let ends_at = self.ends_at();
        let wall_ends_at = self.wall_expires_at.map(|at| at.saturating_sub(self.expires_at - ends_at));
        time_left(ends_at, wall_ends_at, now, wall_now) > 0
    }

    /// Returns the cluster time at which the session ends unless it is used again.
    fn ends_at(&self) -> Millis {
        match self.kind {
            SessionKind::Browser => self.expires_at.min(self.used_at.saturating_add(SESSION_IDLE_TIMEOUT)),
            SessionKind::Cli => self.expires_at,
        }
    }
}

fn time_left(expires_at: Millis, wall_expires_at: Option<Millis>, now: Millis, wall_now: Millis) -> Millis {
    let wall_limit =
        wall_expires_at.map(|at| at.saturating_add(WALL_CLOCK_TOLERANCE).saturating_sub(wall_now));
    expires_at.saturating_sub(now).min(wall_limit.unwrap_or(Millis::MAX))
}
