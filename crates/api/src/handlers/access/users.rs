//! Handlers for API tokens, users, and the one-time codes for setting a password.

use std::collections::BTreeMap;

use temps_core::access::token_time_left;
use temps_core::command::{Access, Command, NewCode, NewToken, SecondFactorCommand};
use temps_core::model::{ClusterState, Grant, Millis, TokenId, User, UserId};
use temps_identity::token::{ApiToken, CodeSecret};
use temps_ledger::wall_clock;
use temps_wire::proto::{
    self, AddPersonRequest, CreateSetupCodeRequest, CreateTokenRequest, CreateTokenResponse,
    ListPeopleRequest, ListPeopleResponse, ListTokensRequest, ListTokensResponse, PeopleChanged, PersonCode,
    RemovePersonRequest, RemovePersonResponse, RequireSecondFactorRequest, RequireSecondFactorResponse,
    RevokeTokenRequest, SetPersonRequest, WhoAmIRequest, WhoAmIResponse,
};
use tonic::Status;

use crate::auth::caller::{Caller, parse_role};
use crate::context::ApiContext;
use crate::handlers::merge;
use crate::limits;
use crate::refusal::is_unchanged;
use crate::result::ApiResult;

/// Default lifetime of a user's one-time code.
const DEFAULT_CODE_TTL: Millis = 24 * 60 * 60 * 1_000;
const DEFAULT_SETUP_CODE_TTL: Millis = 60 * 60 * 1_000;
const MAX_CODE_TTL: Millis = 30 * 24 * 60 * 60 * 1_000;
/// Maximum lifetime of an expiring token: ten years.
const MAX_TOKEN_TTL: Millis = 10 * 365 * 24 * 60 * 60 * 1_000;

pub(crate) async fn create_token(
    context: &ApiContext,
    caller: Caller,
    request: CreateTokenRequest,
) -> ApiResult<CreateTokenResponse> {
    let CreateTokenRequest { name, role, projects, ttl_ms } = request;
    limits::check_text_length("the token name", &name)?;
    let grant = parse_grant(proto::Grant { role, projects })?;
    if ttl_ms > MAX_TOKEN_TTL {
        return Err(Status::invalid_argument(
            "a token's lifetime must be at most ten years; omit the lifetime for a token that never expires",
        ));
    }
    let token = context.new_secret(&caller, ApiToken::random, ApiToken::derived)?;
    let ttl = Some(ttl_ms).filter(|ttl| *ttl > 0);
    let command = Command::CreateToken(NewToken { name, hash: token.hash(), grant, ttl });
    context.propose(&caller, command).await?;
    Ok(CreateTokenResponse { token: token.reveal() })
}

pub(crate) async fn list_tokens(
    context: &ApiContext,
    _: Caller,
    _: ListTokensRequest,
) -> ApiResult<ListTokensResponse> {
    let state = context.read_fresh().await?;
    Ok(ListTokensResponse { tokens: token_views(&state, context.ledger.now()) })
}

fn token_views(state: &ClusterState, now: Millis) -> Vec<proto::Token> {
    let tokens = state.tokens.values().map(|token| proto::Token {
        id: token.id.to_string(),
        name: token.name.clone(),
        grant: Some(grant_view(&token.grant)),
        created_ms: token.created,
        expires_in_ms: token_time_left(state, token, now, wall_clock()),
        created_by: token.creator.as_ref().map(|creator| creator.name.clone()).unwrap_or_default(),
    });
    tokens.collect()
}

/// Builds the response to the removal of a user. It lists the unexpired tokens that `person` created, and
/// separately those whose creator is unknown.
fn tokens_left_by(person: &str, tokens: &[proto::Token]) -> RemovePersonResponse {
    let (tokens_without_creator, tokens) = tokens
        .iter()
        .filter(|token| token.expires_in_ms != Some(0))
        .filter(|token| token.created_by.is_empty() || token.created_by == person)
        .cloned()
        .partition(|token| token.created_by.is_empty());
    RemovePersonResponse { no_change: false, tokens, tokens_without_creator }
}

pub(crate) async fn revoke_token(
    context: &ApiContext,
    caller: Caller,
    request: RevokeTokenRequest,
) -> ApiResult<PeopleChanged> {
    let name_or_id = request.token;
    limits::check_text_length("the token", &name_or_id)?;
    let state = context.read_fresh().await?;
    if let Some(result) = replayed_result(&state, &caller) {
        return result;
    }
    let id_by_name = state.tokens.values().find(|token| token.name == name_or_id).map(|token| token.id);
    let find_by_id = || parse_id(&name_or_id, 't').map(TokenId).filter(|id| state.tokens.contains_key(id));
    let token = id_by_name.or_else(find_by_id);
    let token = token.ok_or_else(|| Status::not_found(format!("there is no token {name_or_id:?}")))?;
    let no_change = context.propose_change(&caller, Command::Access(Access::RevokeToken { token })).await?;
    Ok(PeopleChanged { no_change })
}

pub(crate) async fn add_user(
    context: &ApiContext,
    caller: Caller,
    request: AddPersonRequest,
) -> ApiResult<PersonCode> {
    let AddPersonRequest { name, grant, ttl_ms } = request;
    let name = normalise_login(&name)?;
    let grant = parse_grant(grant.unwrap_or_default())?;
    let (code, record) = generate_code(context, &caller, ttl_ms, DEFAULT_CODE_TTL)?;
    let ttl_ms = record.ttl;
    let command = Command::Access(Access::AddUser { name: name.clone(), grant, code: record });
    let no_change = context.propose_change(&caller, command).await?;
    Ok(PersonCode { name, code: code.reveal(), ttl_ms, no_change, person: None })
}

pub(crate) async fn list_users(
    context: &ApiContext,
    _: Caller,
    _: ListPeopleRequest,
) -> ApiResult<ListPeopleResponse> {
    let state = context.read_fresh().await?;
    let people = state.people.by_id.values().map(|user| user_view(&state, user, context.ledger.now()));
    Ok(ListPeopleResponse {
        people: people.collect(),
        second_factor_required: state.people.requires_second_factor,
    })
}

fn user_view(state: &ClusterState, user: &User, now: Millis) -> proto::Person {
    let now = now.max(state.clock);
    let sessions = state.people.sessions.values();
    let sessions = sessions.filter(|session| session.user == user.id && session.is_valid(now, wall_clock()));
    proto::Person {
        id: user.id.to_string(),
        name: user.name.clone(),
        grant: Some(grant_view(&user.grant)),
        disabled: user.disabled,
        has_password: user.password.is_some(),
        code_expires_in_ms: user.code.as_ref().map(|code| code.time_left(now, wall_clock())),
        sessions: u32::try_from(sessions.count()).unwrap_or(u32::MAX),
        created_ms: user.created_at,
        has_second_factor: user.second_factor.is_some(),
    }
}

pub(crate) async fn require_second_factor(
    context: &ApiContext,
    caller: Caller,
    request: RequireSecondFactorRequest,
) -> ApiResult<RequireSecondFactorResponse> {
    let required =
        request.required.ok_or_else(|| Status::invalid_argument("set `required` to true or false"))?;
    let state = context.read_fresh().await?;
    if required && state.people.find_by_name(&caller.name).is_some_and(|user| user.second_factor.is_none()) {
        return Err(Status::failed_precondition(
            "this would lock you out; first set up your own second factor on the Account page",
        ));
    }
    let command = Command::Access(Access::SecondFactor(SecondFactorCommand::Require { required }));
    let no_change = context.propose_change(&caller, command).await?;
    let people = &context.ledger.state().people;
    let locked_out =
        people.by_id.values().filter(|user| user.password.is_some() && people.lacks_second_factor(user));
    Ok(RequireSecondFactorResponse {
        no_change,
        locked_out: locked_out.map(|user| user.name.clone()).collect(),
    })
}

pub(crate) async fn update_user(
    context: &ApiContext,
    caller: Caller,
    request: SetPersonRequest,
) -> ApiResult<PersonCode> {
    let (user, name) = find_user(&*context.read_fresh().await?, &request.person)?;
    let new_code = request
        .reset
        .then(|| generate_code(context, &caller, request.ttl_ms, DEFAULT_CODE_TTL))
        .transpose()?;
    let (secret, code) = new_code.unzip();
    let no_change = merge::propose(context, &caller, |state| {
        let stored = state.people.by_id.get(&user);
        let grant = stored.map(|stored| merge_grant(&name, &stored.grant, &request)).transpose()?.flatten();
        let (disabled, code) = (request.disabled, code.clone());
        Ok(Command::Access(Access::UpdateUser { user, grant, disabled, code, basis: None }))
    })
    .await?;
    let state = context.ledger.state();
    Ok(PersonCode {
        name,
        code: secret.map(|code| code.reveal()).unwrap_or_default(),
        ttl_ms: code.map_or(0, |code| code.ttl),
        no_change,
        person: state.people.by_id.get(&user).map(|user| user_view(&state, user, context.ledger.now())),
    })
}

/// Returns a user's roles after a request, or `None` if the request does not concern them. Only `all_projects`
/// makes the role of a user who is limited to projects cluster-wide.
fn merge_grant(name: &str, stored: &Grant, request: &SetPersonRequest) -> ApiResult<Option<Grant>> {
    let (given, removed) = (request.grant.clone().map(parse_grant).transpose()?, &request.remove_projects);
    limits::check_names("project name", removed.iter())?;
    let mut projects = match (stored, &given) {
        (_, Some(Grant::Global(_))) if request.all_projects && removed.is_empty() => return Ok(given),
        _ if request.all_projects => {
            return Err(Status::invalid_argument(
                "access to all projects needs a role, and no list of projects",
            ));
        }
        (_, None) | (Grant::Global(_), _) if removed.is_empty() => return Ok(given),
        (Grant::Global(_), _) => {
            return Err(Status::invalid_argument(format!(
                "{name} has a role in the whole cluster; name the projects that remain with --project"
            )));
        }
        (Grant::Projects(projects), _) => projects.clone(),
    };
    match given {
        Some(Grant::Global(role)) => projects.values_mut().for_each(|stored| *stored = role),
        Some(Grant::Projects(given)) => projects.extend(given),
        None => {}
    }
    if let Some(unknown) = removed.iter().find(|project| !projects.contains_key(*project)) {
        return Err(Status::not_found(format!("{name} has no role in {unknown:?}, only {stored}")));
    }
    projects.retain(|project, _| !removed.contains(project));
    if projects.is_empty() {
        let (problem, alternative) = if removed.is_empty() {
            ("has no project", "")
        } else {
            ("would have no project left", ". To end all access, disable or remove the user")
        };
        return Err(Status::invalid_argument(format!(
            "{name} {problem}; add a project with --project, or give a role in the whole cluster with --role and --all-projects{alternative}"
        )));
    }
    Ok(Some(Grant::Projects(projects)))
}

pub(crate) async fn remove_user(
    context: &ApiContext,
    caller: Caller,
    request: RemovePersonRequest,
) -> ApiResult<RemovePersonResponse> {
    let state = context.read_fresh().await?;
    let name = if let Some(result) = replayed_result(&state, &caller) {
        result?;
        // This is a retry, so the user is already removed and cannot be looked up. If the request gave an ID,
        // recover the user's name from the tokens that they created, which record both.
        let name_or_id = normalise_login(&request.person)?;
        let mut creators = state.tokens.values().filter_map(|token| token.creator.as_ref());
        let creator = creators.find(|creator| creator.id.to_string() == name_or_id);
        creator.map_or(name_or_id, |creator| creator.name.clone())
    } else {
        let (user, name) = find_user(&state, &request.person)?;
        context.propose(&caller, Command::Access(Access::RemoveUser { user })).await?;
        name
    };
    Ok(tokens_left_by(&name, &token_views(&context.ledger.state(), context.ledger.now())))
}

pub(crate) async fn create_setup_code(
    context: &ApiContext,
    caller: Caller,
    request: CreateSetupCodeRequest,
) -> ApiResult<PersonCode> {
    let (code, record) = generate_code(context, &caller, request.ttl_ms, DEFAULT_SETUP_CODE_TTL)?;
    let ttl_ms = record.ttl;
    context.propose(&caller, Command::Access(Access::SetupCode(record))).await?;
    Ok(PersonCode { code: code.reveal(), ttl_ms, ..PersonCode::default() })
}

/// Returns the stored result of an earlier request with the same idempotency key. Without this lookup, a
/// retried removal would fail with "not found", because the first attempt already removed the token or user.
fn replayed_result(state: &ClusterState, caller: &Caller) -> Option<ApiResult<PeopleChanged>> {
    let reply = state.replies.get(&caller.ledger_idempotency_key()?)?;
    Some(is_unchanged(reply).map(|no_change| PeopleChanged { no_change }))
}

/// Generates a one-time code. Returns the code and a record for the replicated log. The record contains the
/// code's hash, not the code itself.
fn generate_code(
    context: &ApiContext,
    caller: &Caller,
    ttl_ms: Millis,
    default_ttl: Millis,
) -> ApiResult<(CodeSecret, NewCode)> {
    let ttl = if ttl_ms == 0 { default_ttl } else { ttl_ms };
    if ttl > MAX_CODE_TTL {
        return Err(Status::invalid_argument("a one-time code is valid for at most 30 days"));
    }
    let code = context.new_secret(caller, CodeSecret::random, CodeSecret::derived)?;
    let record = NewCode { hash: code.hash(), ttl };
    Ok((code, record))
}

/// Normalises a login name, which is case-insensitive.
pub(crate) fn normalise_login(name: &str) -> ApiResult<String> {
    limits::check_text_length("the name", name)?;
    Ok(name.trim().to_lowercase())
}

fn find_user(state: &ClusterState, name_or_id: &str) -> ApiResult<(UserId, String)> {
    let name = normalise_login(name_or_id)?;
    let users = &state.people;
    let find_by_id = || parse_id(&name, 'u').and_then(|id| users.by_id.get(&UserId(id)));
    let user = users.find_by_name(&name).or_else(find_by_id);
    user.map(|user| (user.id, user.name.clone()))
        .ok_or_else(|| Status::not_found(format!("there is no user {name_or_id:?}")))
}

/// Parses the number from an ID such as `t3`.
fn parse_id(text: &str, prefix: char) -> Option<u64> {
    text.strip_prefix(prefix)?.parse().ok()
}

pub(crate) fn grant_view(grant: &Grant) -> proto::Grant {
    match grant {
        Grant::Global(role) => proto::Grant { role: role.as_str().to_owned(), projects: BTreeMap::new() },
        Grant::Projects(projects) => proto::Grant {
            role: String::new(),
            projects: projects.iter().map(|(name, role)| (name.clone(), role.as_str().to_owned())).collect(),
        },
    }
}

fn parse_grant(grant: proto::Grant) -> ApiResult<Grant> {
    let proto::Grant { role, projects } = grant;
    limits::check_names("project name", projects.keys())?;
    match (role.as_str(), projects.is_empty()) {
        (role, true) => parse_role(role).map(Grant::Global),
        ("", false) => {
            let roles = projects.into_iter().map(|(project, role)| Ok((project, parse_role(&role)?)));
            roles.collect::<ApiResult<BTreeMap<_, _>>>().map(Grant::Projects)
        }
        (_, false) => {
            Err(Status::invalid_argument("specify either a cluster-wide role or per-project roles, not both"))
        }
    }
}

pub(crate) async fn who_am_i(
    context: &ApiContext,
    caller: Caller,
    _: WhoAmIRequest,
) -> ApiResult<WhoAmIResponse> {
    let node = context.node_name(&context.ledger.state());
    let proto::Grant { role, projects } = grant_view(&caller.grant);
    Ok(WhoAmIResponse { kind: caller.principal.kind().to_owned(), name: caller.name, role, projects, node })
}

#[cfg(test)]
mod tests {
    use super::{BTreeMap, Grant, SetPersonRequest, merge_grant, proto};

    #[test]
    fn user_without_projects_gets_a_cluster_wide_role_only_on_request() {
        let stored = Grant::Projects(BTreeMap::new());
        let grant = Some(proto::Grant { role: "viewer".to_owned(), projects: BTreeMap::new() });
        let request = SetPersonRequest { grant, ..SetPersonRequest::default() };
        let error = merge_grant("ben", &stored, &request).unwrap_err();
        assert!(error.message().ends_with("--role and --all-projects"), "{error}");
        let request = SetPersonRequest { all_projects: true, ..request };
        assert!(matches!(merge_grant("ben", &stored, &request), Ok(Some(Grant::Global(_)))));
    }
}
