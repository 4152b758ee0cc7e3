//! The fields that choose the roles of a person or a token, and the form that changes those of a person.

use std::collections::{BTreeMap, BTreeSet};

use temps_core::model::Role;
use temps_wire::proto::{Grant, Person, SetPersonRequest};
use temps_wire::wording::responses;

use super::people;
use crate::auth::caller::parse_role;
use crate::dashboard::forms::{Action, Answer, Button, Done, Edit, Field, Question, Refusal, Text, form};
use crate::dashboard::session::Session;

const ROLES: [Role; 3] = [Role::Viewer, Role::Deployer, Role::Admin];
const PER_PROJECT: &str = "projects";
const PROJECTS_TITLE: &str = "Roles in projects";

/// Where a person or a token has a role.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Reach {
    Cluster(Role),
    Projects,
}

pub(super) type ProjectRoles = BTreeMap<String, Option<Role>>;

impl Reach {
    fn of(person: &Person) -> Self {
        let role = person.grant.as_ref().and_then(|grant| parse_role(&grant.role).ok());
        role.map_or(Self::Projects, Self::Cluster)
    }
}

impl Text for Role {
    fn parse(text: &str) -> Result<Self, String> {
        parse_role(text).map_err(|_| "Choose a role.".to_owned())
    }

    fn format(&self) -> String {
        self.as_str().to_owned()
    }
}

impl Text for Reach {
    fn parse(text: &str) -> Result<Self, String> {
        if text == PER_PROJECT { Ok(Self::Projects) } else { Role::parse(text).map(Self::Cluster) }
    }

    fn format(&self) -> String {
        match self {
            Self::Cluster(role) => role.format(),
            Self::Projects => PER_PROJECT.to_owned(),
        }
    }
}

/// The field `role` of a form.
pub(super) fn reach_field() -> Field<Reach> {
    let per_project = (PER_PROJECT.to_owned(), "only the roles in projects".to_owned());
    let cluster_wide = ROLES.map(|role| (role.format(), format!("{} in the whole cluster", role.as_str())));
    Field::choice("Role", [per_project].into_iter().chain(cluster_wide))
        .hint("A viewer reads, a deployer also deploys, and an admin may do everything.")
}

/// The field `projects` of a form that creates a person or a token.
pub(super) fn project_fields(projects: &[(String, String)]) -> Field<ProjectRoles> {
    Field::each(projects.iter().map(|(name, _)| (name, project_field(name)))).folded(PROJECTS_TITLE)
}

fn project_field(project: &str) -> Field<Option<Role>> {
    let roles = ROLES.map(|role| (role.as_str(), role.as_str()));
    Field::choice(project, [("", "no role")].into_iter().chain(roles))
}

/// Returns the grant that the fields `role` and `projects` describe.
pub(super) fn grant(reach: Reach, projects: ProjectRoles) -> Result<Grant, Refusal> {
    let projects: BTreeMap<_, _> =
        projects.into_iter().filter_map(|(project, role)| Some((project, role?.format()))).collect();
    match (reach, projects.is_empty()) {
        (Reach::Cluster(role), true) => Ok(Grant { role: role.format(), projects }),
        (Reach::Projects, false) => Ok(Grant { role: String::new(), projects }),
        (Reach::Cluster(_), false) => Err(Refusal::of_field(
            "role",
            "Choose a role in the whole cluster or roles in projects, not both.",
        )),
        (Reach::Projects, true) => Err(Refusal::of_field(
            "role",
            format!("Choose at least one role under “{PROJECTS_TITLE}”, or a role in the whole cluster."),
        )),
    }
}

form! {
    pub(super) struct ChangeRoles(person: &Person, projects: &[(String, String)]) {
        id: String = Field::hidden(person.id.clone()),
        name: String = Field::hidden(person.name.clone()),
        shown_role: Reach = Field::hidden(Reach::of(person)),
        role: Reach = reach_field().value(Reach::of(person)),
        projects: BTreeMap<String, Edit<Option<Role>>> = stored_project_fields(person, projects),
    } => Button::new("Change roles")
}

fn stored_project_fields(
    person: &Person,
    projects: &[(String, String)],
) -> Field<BTreeMap<String, Edit<Option<Role>>>> {
    let stored = person.grant.clone().unwrap_or_default().projects;
    let names: BTreeSet<_> = projects.iter().map(|(name, _)| name).chain(stored.keys()).collect();
    let role_in = |name: &String| stored.get(name).and_then(|role| parse_role(role).ok());
    Field::each(names.into_iter().map(|name| (name, project_field(name).value(role_in(name)).edited())))
        .under(PROJECTS_TITLE, "A role in the whole cluster replaces these.")
}

impl ChangeRoles {
    /// Returns a request with only what the user has changed, or `None` if that is nothing.
    fn request(&self) -> Result<Option<SetPersonRequest>, Refusal> {
        let changed = self.projects.iter().filter(|(_, role)| role.is_changed);
        let changed: ProjectRoles = changed.map(|(project, role)| (project.clone(), role.value)).collect();
        if changed.is_empty() && self.role == self.shown_role {
            return Ok(None);
        }
        let mut request = SetPersonRequest { person: self.name.clone(), ..SetPersonRequest::default() };
        request.all_projects = self.role != Reach::Projects;
        if !request.all_projects {
            let removed = changed.iter().filter(|(_, role)| role.is_none());
            request.remove_projects = removed.map(|(project, _)| project.clone()).collect();
        }
        let keeps_a_project = self.projects.values().any(|role| role.value.is_some());
        let only_removes = !request.all_projects && keeps_a_project && changed.values().all(Option::is_none);
        if !only_removes {
            request.grant = Some(grant(self.role, changed)?);
        }
        Ok(Some(request))
    }
}

impl Action for ChangeRoles {
    async fn question(&self, session: &Session) -> Result<Option<Question>, Refusal> {
        let person = people::find(session, &self.id, &self.name).await?;
        let (name, stored) = (&self.name, responses::grant(person.grant.as_ref()));
        if Reach::of(&person) != self.shown_role {
            return Err(Refusal::outdated(format!("{name} has become {stored}")));
        }
        let Some(request) = self.request()? else { return Ok(None) };
        let mut question =
            Question::new(format!("Change the roles of {name}")).detail(format!("{name} is now {stored}."));
        if let Some(grant) = &request.grant {
            let reach = match (self.shown_role, self.role) {
                (_, Reach::Cluster(_)) => " in the whole cluster",
                (Reach::Cluster(_), Reach::Projects) => ", and lose access to everything else",
                (Reach::Projects, Reach::Projects) => ", and keep their other roles",
            };
            question = question.detail(format!("They become {}{reach}.", responses::grant(Some(grant))));
        }
        if !request.remove_projects.is_empty() {
            question =
                question.detail(format!("They lose access to {}.", request.remove_projects.join(", ")));
        }
        if *name == session.caller.name() && self.role != Reach::Cluster(Role::Admin) {
            question = question.detail("This is your own account. Only another admin can undo the change.");
        }
        Ok(Some(question))
    }

    async fn run(self, session: &Session, _: Answer) -> Result<Done, Refusal> {
        let Some(request) = self.request()? else { return Ok(Done::unchanged()) };
        let response = people::update(session, request).await?;
        let grant = responses::grant(response.person.and_then(|person| person.grant).as_ref());
        let done = Done::unless(response.no_change, format!("{} is now {grant}.", self.name));
        // An admin who has changed their own role can no longer open this page.
        Ok(if self.name == session.caller.name() { done.at("/") } else { done })
    }
}

/// Describes a grant in a few words. The title of a secret travels in a cookie, which has no space for a long
/// list of projects.
pub(super) fn summary(grant: &Grant) -> String {
    match grant.projects.len() {
        0..=5 => responses::grant(Some(grant)),
        count => format!("roles in {count} projects"),
    }
}
