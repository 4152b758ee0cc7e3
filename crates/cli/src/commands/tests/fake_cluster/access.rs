//! Fake handlers for tokens, users and the audit log.

use temps_core::{audit, model};
use temps_wire::proto::{
    AddPersonRequest, AuditEntry, CreateSetupCodeRequest, CreateTokenRequest, CreateTokenResponse, Grant,
    ListAuditRequest, ListAuditResponse, ListPeopleRequest, ListPeopleResponse, ListTokensRequest,
    ListTokensResponse, PeopleChanged, Person, PersonCode, RemovePersonRequest, RemovePersonResponse,
    RevokeTokenRequest, SetPersonRequest, Token, WhoAmIRequest, WhoAmIResponse,
};
use tonic::{Request, Response};

use super::{FakeNode, Reply};

/// Recorded access-control requests, and the audit log to serve.
#[derive(Default)]
pub(in super::super) struct AccessState {
    pub(in super::super) tokens: Vec<CreateTokenRequest>,
    pub(in super::super) revoked_tokens: Vec<String>,
    pub(in super::super) users: Vec<AddPersonRequest>,
    pub(in super::super) user_updates: Vec<SetPersonRequest>,
    pub(in super::super) setup_codes: Vec<CreateSetupCodeRequest>,
    pub(in super::super) audit_log: Vec<AuditEntry>,
    pub(in super::super) audit_queries: Vec<ListAuditRequest>,
}

/// Returns three audit entries that form a valid hash chain.
pub(in super::super) fn audit_chain() -> Vec<AuditEntry> {
    let mut previous_hash = String::new();
    let mut next_entry = |index: u64, reason: &str| {
        let outcome = match reason {
            "" => model::AuditOutcome::Done,
            reason => model::AuditOutcome::Refused { reason: reason.to_owned() },
        };
        let mut entry = model::AuditEntry {
            index,
            wall_time: 52_260_000 + index * 1_000,
            kind: model::ActorKind::Token,
            actor: "ci".to_owned(),
            actor_id: None,
            address: Some("192.0.2.7".to_owned()),
            operation: "deploy".to_owned(),
            project: Some("my-app".to_owned()),
            object: format!("my-app (production) #{index}"),
            outcome,
            hash: String::new(),
        };
        entry.hash = audit::hash(&previous_hash, &entry);
        previous_hash.clone_from(&entry.hash);
        let (outcome, reason) = entry.outcome.label_and_reason();
        AuditEntry {
            index,
            previous_hash: String::new(),
            wall_ms: entry.wall_time,
            kind: "token".to_owned(),
            by: entry.actor.clone(),
            from: "192.0.2.7".to_owned(),
            operation: entry.operation.clone(),
            project: "my-app".to_owned(),
            object: entry.object.clone(),
            outcome: outcome.to_owned(),
            why: reason.to_owned(),
            hash: entry.hash.clone(),
        }
    };
    vec![next_entry(1, ""), next_entry(2, "there is no place"), next_entry(3, "")]
}

fn password_code(name: &str, ttl_ms: u64) -> PersonCode {
    PersonCode { name: name.to_owned(), code: "tempscode1.x.y".to_owned(), ttl_ms, ..PersonCode::default() }
}

impl FakeNode {
    pub(super) fn who_am_i(&self, request: Request<WhoAmIRequest>) -> Reply<WhoAmIResponse> {
        drop(self.authorize(&request)?);
        Ok(Response::new(WhoAmIResponse {
            name: "ada".to_owned(),
            role: "admin".to_owned(),
            node: "n1".to_owned(),
            ..WhoAmIResponse::default()
        }))
    }

    pub(super) fn create_token(&self, request: Request<CreateTokenRequest>) -> Reply<CreateTokenResponse> {
        self.record_call("create_token", &request)?.access.tokens.push(request.into_inner());
        Ok(Response::new(CreateTokenResponse { token: "temps1.x.y".to_owned() }))
    }

    pub(super) fn list_tokens(&self, request: Request<ListTokensRequest>) -> Reply<ListTokensResponse> {
        let cluster = self.authorize(&request)?;
        let to_token = |(n, token_request): (usize, &CreateTokenRequest)| Token {
            id: format!("t{}", n + 1),
            name: token_request.name.clone(),
            grant: Some(Grant { role: token_request.role.clone(), projects: token_request.projects.clone() }),
            created_ms: 52_260_000,
            expires_in_ms: Some(token_request.ttl_ms).filter(|ttl| *ttl > 0),
            created_by: if n == 0 { "anna".to_owned() } else { String::new() },
        };
        let tokens = cluster.access.tokens.iter().enumerate().map(to_token).collect();
        Ok(Response::new(ListTokensResponse { tokens }))
    }

    pub(super) fn revoke_token(&self, request: Request<RevokeTokenRequest>) -> Reply<PeopleChanged> {
        self.record_call("revoke_token", &request)?.access.revoked_tokens.push(request.into_inner().token);
        Ok(Response::new(PeopleChanged { no_change: false }))
    }

    pub(super) fn add_person(&self, request: Request<AddPersonRequest>) -> Reply<PersonCode> {
        let mut cluster = self.record_call("add_person", &request)?;
        let request = request.into_inner();
        let code = password_code(&request.name, request.ttl_ms);
        cluster.access.users.push(request);
        Ok(Response::new(code))
    }

    pub(super) fn list_people(&self, request: Request<ListPeopleRequest>) -> Reply<ListPeopleResponse> {
        let cluster = self.authorize(&request)?;
        let to_user = |(n, user_request): (usize, &AddPersonRequest)| Person {
            id: format!("u{}", n + 1),
            name: user_request.name.clone(),
            grant: user_request.grant.clone(),
            code_expires_in_ms: Some(user_request.ttl_ms),
            created_ms: 52_260_000,
            ..Person::default()
        };
        let users = cluster.access.users.iter().enumerate().map(to_user).collect();
        Ok(Response::new(ListPeopleResponse { people: users, second_factor_required: false }))
    }

    pub(super) fn set_person(&self, request: Request<SetPersonRequest>) -> Reply<PersonCode> {
        let mut cluster = self.record_call("set_person", &request)?;
        let request = request.into_inner();
        let response = match request.reset {
            true => password_code(&request.person, request.ttl_ms),
            false => PersonCode {
                name: request.person.clone(),
                no_change: cluster.no_change,
                ..PersonCode::default()
            },
        };
        cluster.access.user_updates.push(request);
        Ok(Response::new(response))
    }

    pub(super) fn remove_person(&self, request: Request<RemovePersonRequest>) -> Reply<RemovePersonResponse> {
        let mut cluster = self.record_call("remove_person", &request)?;
        cluster.access.users.retain(|person| person.name != request.get_ref().person);
        let [tokens, tokens_without_creator] =
            ["laptop", "admin"].map(|name| vec![Token { name: name.to_owned(), ..Token::default() }]);
        Ok(Response::new(RemovePersonResponse { no_change: false, tokens, tokens_without_creator }))
    }

    pub(super) fn create_setup_code(&self, request: Request<CreateSetupCodeRequest>) -> Reply<PersonCode> {
        let mut cluster = self.record_call("create_setup_code", &request)?;
        cluster.access.setup_codes.push(*request.get_ref());
        Ok(Response::new(password_code("", request.get_ref().ttl_ms)))
    }

    pub(super) fn list_audit(&self, request: Request<ListAuditRequest>) -> Reply<ListAuditResponse> {
        let mut cluster = self.authorize(&request)?;
        let query = request.get_ref().clone();
        // Pages of two entries force the client to paginate.
        let after_index = query.after.unwrap_or_default();
        let entries = cluster
            .access
            .audit_log
            .iter()
            .filter(|entry| entry.index > after_index)
            .take(2)
            .cloned()
            .collect();
        cluster.access.audit_queries.push(query);
        Ok(Response::new(ListAuditResponse { entries, ..ListAuditResponse::default() }))
    }
}
