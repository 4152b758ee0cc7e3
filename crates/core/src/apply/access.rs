//! Applies access control commands: tokens, users, setup codes and sessions.

pub(super) mod audit;
mod second_factor;

use super::{ApplyContext, ApplyResult, done, invalid, not_found, unchanged, validate};
use crate::command::{Access, NewCode, NewToken, Outcome, Rejection, Resource};
use crate::model::{
    CLI_LOGIN_LIFETIME, ClusterState, Grant, Index, MAX_SESSION_LIFETIME, Millis, OneTimeCode, Redacted,
    Role, Session, SessionId, SessionKind, Token, TokenCreator, TokenId, User, UserId,
};

const MAX_TOKENS: usize = 1_000;
const MAX_USERS: usize = 1_000;
const MAX_GRANT_PROJECTS: usize = 100;
/// A sign-in beyond this limit evicts the user's least recently used session of the same kind.
const MAX_USER_SESSIONS: usize = 10;
/// Maximum length of a token, code or session hash, in bytes.
const MAX_HASH_LEN: usize = 128;
const MAX_PASSWORD_HASH_LEN: usize = 512;
/// Maximum length of a user name. Matches the limit for email addresses (RFC 5321).
const MAX_USER_NAME_LEN: usize = 254;
/// Actor names reserved for changes that the cluster makes itself.
const RESERVED_NAMES: [&str; 2] = ["founder", "planner"];

impl ApplyContext<'_> {
    pub(super) fn apply_access(&mut self, access: &Access) -> ApplyResult {
        match access {
            Access::RevokeToken { token } => self.revoke_token(*token),
            Access::AddUser { name, grant, code } => self.add_user(name, grant, code),
            Access::UpdateUser { user, grant, disabled, code, .. } => {
                self.update_user(*user, grant.as_ref(), *disabled, code.as_ref())
            }
            Access::RemoveUser { user } => self.remove_user(*user),
            Access::SetupCode(code) => {
                self.state.people.setup_code = Some(self.new_code(code)?);
                done()
            }
            Access::Redeem { code, name, password } => self.redeem_code(code, name.as_deref(), password),
            Access::SignIn { user, password_index, hash, kind } => {
                self.sign_in(*user, *password_index, (hash, *kind))
            }
            Access::ChangePassword { user, password_index, password, hash, kind } => {
                self.change_password(*user, *password_index, password, (hash, *kind))
            }
            Access::SignOut { session } => match self.state.people.sessions.remove(session) {
                Some(_) => done(),
                None => unchanged(),
            },
            Access::RenewSession { session } => self.touch_session(*session),
            Access::SecondFactor(command) => self.apply_second_factor(command),
        }
    }

    pub(super) fn create_token(&mut self, request: &NewToken) -> ApplyResult {
        let NewToken { name, hash, grant, ttl } = request;
        validate::name("token", name)?;
        check_grant(grant)?;
        check_hash(hash)?;
        if *ttl == Some(0) {
            return Err(invalid(
                "a token's time to live must be greater than 0; omit the time to live for a token that never expires",
            ));
        }
        let clock = self.state.clock;
        self.check_name_available(name)?;
        if self.state.tokens.len() >= MAX_TOKENS {
            return Err(invalid(format!("the cluster already has {MAX_TOKENS} tokens; revoke some first")));
        }
        let creator = self.acting_user().filter(|_| self.format.records_token_creators());
        self.remove_expired_token(name);
        let id = self.next_token_id();
        let token = Token {
            id,
            name: name.clone(),
            hash: hash.clone(),
            grant: grant.clone(),
            created: self.wall_time,
            expires_at: ttl.map(|ttl| clock.saturating_add(ttl)),
            wall_expires_at: ttl.and_then(|ttl| self.wall_expiry(ttl)),
            creator,
        };
        self.state.tokens.insert(id, token);
        Ok(Outcome::Done(Resource::Token(id)))
    }

    /// Returns the user who sent the current command, or who created the token that it was sent with.
    fn acting_user(&self) -> Option<TokenCreator> {
        match self.state.people.find_by_name(self.actor) {
            Some(user) => Some(TokenCreator { id: user.id, name: user.name.clone() }),
            None => self.state.tokens.values().find(|token| token.name == self.actor)?.creator.clone(),
        }
    }

    pub(super) fn wall_expiry(&self, ttl: Millis) -> Option<Millis> {
        self.format.has_wall_clock_expiry().then_some(self.wall_time.saturating_add(ttl))
    }

    fn revoke_token(&mut self, id: TokenId) -> ApplyResult {
        let Some(token) = self.state.tokens.remove(&id) else {
            return Err(not_found(format!("token {id}")));
        };
        if has_admin(self.state) || !is_permanent_admin(&token) {
            return done();
        }
        let rejection = last_admin_error(&format!("the token {:?}", token.name), "revoked");
        self.state.tokens.insert(id, token);
        Err(rejection)
    }

    /// Removes any expired token with this name, so that the name can be reused without creating a duplicate.
    fn remove_expired_token(&mut self, name: &str) {
        let clock = self.state.clock;
        self.state.tokens.retain(|_, token| token.name != name || token.is_valid(clock, self.wall_time));
    }

    /// Checks that no user or valid token has this name, so that actor names are unambiguous.
    fn check_name_available(&self, name: &str) -> Result<(), Rejection> {
        let conflict_error = |kind: &str| {
            let reason = format!("a {kind} named {name:?} already exists; choose another name");
            Err(Rejection::Conflict { reason })
        };
        if RESERVED_NAMES.contains(&name) {
            return Err(invalid(format!(
                "the name {name:?} is reserved for the cluster itself; choose another name"
            )));
        }
        let clock = self.state.clock;
        if self.state.tokens.values().any(|token| token.name == name && token.is_valid(clock, self.wall_time))
        {
            return conflict_error("token");
        }
        if self.state.people.find_by_name(name).is_some() {
            return conflict_error("person");
        }
        Ok(())
    }

    fn new_code(&self, new_code: &NewCode) -> Result<OneTimeCode, Rejection> {
        check_hash(&new_code.hash)?;
        if new_code.ttl == 0 {
            return Err(invalid("a one-time code's time to live must be greater than 0"));
        }
        Ok(OneTimeCode {
            hash: new_code.hash.clone(),
            expires_at: self.state.clock.saturating_add(new_code.ttl),
            wall_expires_at: self.wall_expiry(new_code.ttl),
        })
    }

    fn add_user(&mut self, name: &str, grant: &Grant, code: &NewCode) -> ApplyResult {
        let code = self.new_code(code)?;
        let id = self.insert_user(name, grant)?;
        if let Some(user) = self.state.people.by_id.get_mut(&id) {
            user.code = Some(code);
        }
        Ok(Outcome::Done(Resource::User(id)))
    }

    fn insert_user(&mut self, name: &str, grant: &Grant) -> Result<UserId, Rejection> {
        check_user_name(name)?;
        check_grant(grant)?;
        self.check_name_available(name)?;
        if self.state.people.by_id.len() >= MAX_USERS {
            return Err(invalid(format!("the cluster already has {MAX_USERS} users; remove some first")));
        }
        self.remove_expired_token(name);
        let users = &mut self.state.people;
        users.last_ids.0 += 1;
        let id = UserId(users.last_ids.0);
        let user = User {
            id,
            name: name.to_owned(),
            password: None,
            password_index: 0,
            grant: grant.clone(),
            disabled: false,
            code: None,
            created_at: self.wall_time,
            second_factor: None,
        };
        users.by_id.insert(id, user);
        Ok(id)
    }

    fn update_user(
        &mut self,
        id: UserId,
        grant: Option<&Grant>,
        disabled: Option<bool>,
        code: Option<&NewCode>,
    ) -> ApplyResult {
        let old_user = self.user(id)?.clone();
        let mut user = old_user.clone();
        if let Some(grant) = grant {
            check_grant(grant)?;
            user.grant = grant.clone();
        }
        user.disabled = disabled.unwrap_or(user.disabled);
        if let Some(code) = code {
            if user.disabled {
                return Err(invalid(format!("{} is disabled; enable the account first", user.name)));
            }
            user.code = Some(self.new_code(code)?);
            user.password = None;
            user.second_factor = None;
        }
        if user == old_user {
            return unchanged();
        }
        let revoke_sessions = user.disabled || user.password != old_user.password;
        self.state.people.by_id.insert(id, user);
        if !has_admin(self.state) && is_active_admin(&old_user) {
            let rejection = last_admin_error(&old_user.name, "demoted, disabled or given a password reset");
            self.state.people.by_id.insert(id, old_user);
            return Err(rejection);
        }
        if revoke_sessions {
            self.remove_sessions(id);
        }
        Ok(Outcome::Done(Resource::User(id)))
    }

    fn remove_user(&mut self, id: UserId) -> ApplyResult {
        let user = self.user(id)?.clone();
        self.state.people.by_id.remove(&id);
        if !has_admin(self.state) && is_active_admin(&user) {
            let rejection = last_admin_error(&user.name, "removed");
            self.state.people.by_id.insert(id, user);
            return Err(rejection);
        }
        self.remove_sessions(id);
        done()
    }

    fn redeem_code(&mut self, code: &str, name: Option<&str>, password: &Redacted) -> ApplyResult {
        check_password_hash(password)?;
        let (clock, wall_time) = (self.state.clock, self.wall_time);
        let check_expiry = |code: &OneTimeCode| match code.time_left(clock, wall_time) > 0 {
            true => Ok(()),
            false => Err(denied_error("the code has expired; ask an admin for another one")),
        };
        let users = &self.state.people;
        let (id, code) = if let Some(setup) = users.setup_code.as_ref().filter(|setup| setup.hash == code) {
            check_expiry(setup)?;
            let name = name.ok_or_else(|| invalid("choose a name for the admin"))?;
            let id = self.insert_user(name, &Grant::Global(Role::Admin))?;
            (id, self.state.people.setup_code.take())
        } else {
            let user = users.find_by_code(code).ok_or_else(|| {
                denied_error("the code is unknown or was used already; ask an admin for another one")
            })?;
            user.code.as_ref().map_or(Ok(()), check_expiry)?;
            if user.disabled {
                return Err(denied_error("this account is disabled; ask an admin to enable it"));
            }
            if name.is_some_and(|name| name != user.name) {
                return Err(denied_error("the code was issued for a different user name"));
            }
            (user.id, user.code.clone())
        };
        self.remove_sessions(id);
        let (index, must_enrol) = (self.index, self.state.people.requires_second_factor);
        if let Some(user) = self.state.people.by_id.get_mut(&id) {
            // If the user must still enrol a second factor, keep their one-time code valid until they have
            // signed in. Without that code, they could not resume an interrupted enrolment.
            user.code = code.filter(|_| must_enrol);
            user.password = Some(password.clone());
            user.password_index = index;
        }
        Ok(Outcome::Done(Resource::User(id)))
    }

    fn change_password(
        &mut self,
        id: UserId,
        seen: Index,
        password: &Redacted,
        (hash, kind): (&str, SessionKind),
    ) -> ApplyResult {
        check_password_hash(password)?;
        if self.state.people.lacks_second_factor(self.check_sign_in(id, seen, hash)?) {
            return Err(denied_error("this account needs a second factor; sign in again"));
        }
        if let Some(user) = self.state.people.by_id.get_mut(&id) {
            user.password = Some(password.clone());
            user.password_index = self.index;
        }
        self.remove_sessions(id);
        self.start_user_session(id, hash, kind)
    }

    fn sign_in(
        &mut self,
        id: UserId,
        password_index: Index,
        (hash, kind): (&str, SessionKind),
    ) -> ApplyResult {
        let user = self.check_sign_in(id, password_index, hash)?;
        if user.second_factor.is_some() || self.state.people.requires_second_factor {
            return Err(denied_error("this account needs a second factor; sign in again"));
        }
        self.start_user_session(id, hash, kind)
    }

    fn check_sign_in(&self, id: UserId, password_index: Index, hash: &str) -> Result<&User, Rejection> {
        check_hash(hash)?;
        let user = self.user(id)?;
        if user.disabled {
            return Err(denied_error("this account is disabled; ask an admin to enable it"));
        }
        if user.password.is_none() || user.password_index != password_index {
            return Err(denied_error("the password was changed a moment ago; sign in again"));
        }
        Ok(user)
    }

    fn start_user_session(&mut self, id: UserId, hash: &str, kind: SessionKind) -> ApplyResult {
        let clock = self.state.clock;
        let lifetime = match kind {
            SessionKind::Browser => MAX_SESSION_LIFETIME,
            SessionKind::Cli => CLI_LOGIN_LIFETIME,
        };
        let wall_expires_at = self.wall_expiry(lifetime);
        let users = &mut self.state.people;
        if let Some(user) = users.by_id.get_mut(&id) {
            user.code = None;
        }
        // Use only the cluster clock to decide which sessions have expired, because the wall clock may be
        // wrong.
        users.sessions.retain(|_, session| session.is_valid(clock, 0));
        let user_sessions = users.sessions.values().filter(|s| s.user == id && s.kind == kind);
        if user_sessions.clone().count() >= MAX_USER_SESSIONS
            && let Some(oldest) = user_sessions.min_by_key(|s| (s.used_at, s.id)).map(|s| s.id)
        {
            users.sessions.remove(&oldest);
        }
        users.last_ids.1 += 1;
        let session = Session {
            id: SessionId(users.last_ids.1),
            user: id,
            hash: hash.to_owned(),
            expires_at: clock.saturating_add(lifetime),
            used_at: clock,
            kind,
            wall_expires_at,
        };
        let resource = Resource::Session(session.id);
        users.sessions.insert(session.id, session);
        Ok(Outcome::Done(resource))
    }

    fn touch_session(&mut self, id: SessionId) -> ApplyResult {
        let clock = self.state.clock;
        let valid_session =
            self.state.people.sessions.get_mut(&id).filter(|session| session.is_valid(clock, self.wall_time));
        let session = valid_session.ok_or_else(|| denied_error("the session has ended; sign in again"))?;
        if session.used_at == clock {
            return unchanged();
        }
        session.used_at = clock;
        done()
    }

    fn remove_sessions(&mut self, user: UserId) {
        self.state.people.sessions.retain(|_, session| session.user != user);
    }

    fn user(&self, id: UserId) -> Result<&User, Rejection> {
        self.state.people.by_id.get(&id).ok_or_else(|| not_found(format!("person {id}")))
    }
}

/// Returns whether at least one admin has non-expiring access.
fn has_admin(state: &ClusterState) -> bool {
    let can_sign_in = |user: &User| is_active_admin(user) && !state.people.lacks_second_factor(user);
    state.tokens.values().any(is_permanent_admin) || state.people.by_id.values().any(can_sign_in)
}

fn is_permanent_admin(token: &Token) -> bool {
    token.grant.global_role() == Some(Role::Admin) && token.expires_at.is_none()
}

fn is_active_admin(user: &User) -> bool {
    user.grant.global_role() == Some(Role::Admin) && !user.disabled && user.password.is_some()
}

fn last_admin_error(admin: &str, action: &str) -> Rejection {
    Rejection::Conflict {
        reason: format!(
            "{admin} is the last admin with permanent access and cannot be {action}, because that would lock everyone out. First have another admin set a password, or create an admin token with `temps tokens create NAME --role admin`"
        ),
    }
}

fn check_grant(grant: &Grant) -> Result<(), Rejection> {
    let Grant::Projects(projects) = grant else { return Ok(()) };
    if projects.is_empty() || projects.len() > MAX_GRANT_PROJECTS {
        return Err(invalid(format!("a per-project grant must list 1 to {MAX_GRANT_PROJECTS} projects")));
    }
    projects.keys().try_for_each(|project| validate::name("project", project))
}

fn check_hash(hash: &str) -> Result<(), Rejection> {
    if hash.is_empty() || hash.len() > MAX_HASH_LEN {
        return Err(invalid("invalid secret hash"));
    }
    Ok(())
}

fn check_password_hash(password: &Redacted) -> Result<(), Rejection> {
    if password.0.is_empty() || password.0.len() > MAX_PASSWORD_HASH_LEN {
        return Err(invalid("invalid password hash"));
    }
    Ok(())
}

fn check_user_name(name: &str) -> Result<(), Rejection> {
    let is_valid_char = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b"._-+@".contains(&b);
    let has_valid_start = name.bytes().next().is_some_and(|b| b.is_ascii_lowercase() || b.is_ascii_digit());
    if has_valid_start && name.len() <= MAX_USER_NAME_LEN && name.bytes().all(is_valid_char) {
        return Ok(());
    }
    Err(invalid(format!(
        "the name {name:?} must be 1 to {MAX_USER_NAME_LEN} lower-case letters, digits or symbols (`._-+@`), and must begin with a letter or digit"
    )))
}

fn denied_error(reason: &str) -> Rejection {
    Rejection::Denied { reason: reason.to_owned() }
}
