//! The buttons of previews, pull requests and connected repositories.

use temps_core::model::short_hash;
use temps_wire::proto::{
    ApprovePreviewRequest, DisconnectRepositoryRequest, Preview, RemovePreviewRequest,
    RenewPreviewPasswordRequest, Repository, SyncRepositoryRequest, WaitingPullRequest,
};

use super::{find_repository, list_previews};
use crate::dashboard::choices::Target;
use crate::dashboard::forms::{Action, Answer, Button, Done, Field, Question, Refusal, form};
use crate::dashboard::session::Session;
use crate::operations::Operations;

form! {
    pub(super) struct ApprovePreview(request: &WaitingPullRequest) {
        project: String = Field::hidden(request.project.clone()),
        number: u64 = Field::hidden(request.number),
        commit: String = Field::hidden(request.commit.clone()),
    } => Button::new("Build this commit")
        .named(format!("Build this commit of pull request {} of {}", request.number, request.project))
}

impl Action for ApprovePreview {
    async fn run(self, session: &Session, _: Answer) -> Result<Done, Refusal> {
        let Self { project, number, commit } = self;
        let result =
            format!("Commit {} of pull request {number} of {project} will be built.", short_hash(&commit));
        let request = ApprovePreviewRequest { project, pull_request: number, commit };
        let response = session.call(Operations::approve_preview, request).await?;
        Ok(Done::unless(response.no_change, result))
    }
}

form! {
    pub(super) struct RemovePreview(preview: &Preview) {
        target: Target = Field::hidden(Target::new(&preview.project, &preview.environment)),
    } => Button::danger("Remove").named(format!("Remove {} of {}", preview.environment, preview.project))
}

impl Action for RemovePreview {
    async fn question(&self, session: &Session) -> Result<Option<Question>, Refusal> {
        let target = &self.target;
        let is_target = |preview: &Preview| {
            preview.project == target.project && preview.environment == target.environment
        };
        if !list_previews(session).await?.previews.iter().any(is_target) {
            return Err(Refusal::outdated(format!("the preview {target} no longer exists")));
        }
        let state = session.context.ledger.state();
        let id = state.environment(&target.project, &target.environment).map(|env| env.id);
        let question = Question::new(format!("Remove the preview {target}")).about(id);
        Ok(Some(question.detail("Its volumes are deleted with it.")))
    }

    async fn run(self, session: &Session, _: Answer) -> Result<Done, Refusal> {
        let result = format!("The preview {} is being removed, along with its volumes.", self.target);
        let request =
            RemovePreviewRequest { project: self.target.project, environment: self.target.environment };
        let response = session.call(Operations::remove_preview, request).await?;
        Ok(Done::unless(response.no_change, result))
    }
}

form! {
    pub(super) struct RenewPreviewPassword(project: &str) {
        project: String = Field::hidden(project.to_owned()),
    } => Button::danger(format!("Replace the password of {project}’s previews"))
}

impl Action for RenewPreviewPassword {
    async fn question(&self, _: &Session) -> Result<Option<Question>, Refusal> {
        let question = Question::new(format!("Replace the password of all previews of {}", self.project));
        Ok(Some(question.detail("The links that you have shared stop working.")))
    }

    async fn run(self, session: &Session, _: Answer) -> Result<Done, Refusal> {
        let result = format!("The previews of {} have a new password.", self.project);
        let request = RenewPreviewPasswordRequest { project: self.project };
        let response = session.call(Operations::renew_preview_password, request);
        Ok(Done::unless(response.await?.no_change, result))
    }
}

form! {
    pub(super) struct SyncRepository(repository: &Repository) {
        project: String = Field::hidden(repository.project.clone()),
    } => Button::new("Check now").named(format!("Check now: the repository of {}", repository.project))
}

impl Action for SyncRepository {
    async fn run(self, session: &Session, _: Answer) -> Result<Done, Refusal> {
        let result = format!("The cluster is checking the repository of {} for changes.", self.project);
        let request = SyncRepositoryRequest { project: self.project };
        let response = session.call(Operations::sync_repository, request).await?;
        Ok(Done::unless(response.no_change, result))
    }
}

form! {
    pub(super) struct DisconnectRepository(repository: &Repository) {
        project: String = Field::hidden(repository.project.clone()),
    } => Button::danger("Disconnect").named(format!("Disconnect the repository of {}", repository.project))
}

impl Action for DisconnectRepository {
    async fn question(&self, session: &Session) -> Result<Option<Question>, Refusal> {
        let project = &self.project;
        let Some(Repository { url, .. }) = find_repository(session, project).await? else {
            return Err(Refusal::outdated(format!("{project} no longer has a repository")));
        };
        let question = Question::new(format!("Stop deploying {project} from {url}"));
        Ok(Some(question.detail("The stored credentials are deleted. Existing environments keep running.")))
    }

    async fn run(self, session: &Session, _: Answer) -> Result<Done, Refusal> {
        let result = format!(
            "The repository of {} was disconnected. Existing environments keep running.",
            self.project
        );
        let request = DisconnectRepositoryRequest { project: self.project };
        let response = session.call(Operations::disconnect_repository, request);
        Ok(Done::unless(response.await?.no_change, result))
    }
}
