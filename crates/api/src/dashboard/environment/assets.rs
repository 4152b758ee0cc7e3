//! The forms that purge archived assets.

use temps_wire::proto::{ListAssetsRequest, PurgeAssetsRequest};
use temps_wire::states::ArchiveState;

use super::load_to_change;
use crate::dashboard::choices::Target;
use crate::dashboard::forms::{Action, Answer, Button, Done, Field, Question, Refusal, form};
use crate::dashboard::session::Session;
use crate::operations::Operations;

const CONSEQUENCE: &str = "Open pages of earlier releases can no longer load these scripts and styles.";

form! {
    pub(super) struct PurgeArchive(target: &Target, release: &u64) {
        target: Target = Field::hidden(target.clone()),
        release: u64 = Field::hidden(*release),
    } => Button::danger("Purge").named(format!("Purge the archived assets of r{release}"))
}

impl Action for PurgeArchive {
    async fn question(&self, session: &Session) -> Result<Option<Question>, Refusal> {
        let Self { target, release } = self;
        if !archived_releases(session, target).await?.contains(release) {
            return Err(Refusal::outdated(format!("r{release} no longer has archived assets")));
        }
        let question = Question::new(format!("Purge the archived assets of r{release} of {target}"));
        Ok(Some(question.detail(CONSEQUENCE)))
    }

    async fn run(self, session: &Session, _: Answer) -> Result<Done, Refusal> {
        purge(session, &self.target, Some(self.release)).await
    }
}

form! {
    pub(super) struct PurgeAllArchives(target: &Target) {
        target: Target = Field::hidden(target.clone()),
    } => Button::danger("Purge all")
}

impl Action for PurgeAllArchives {
    async fn question(&self, session: &Session) -> Result<Option<Question>, Refusal> {
        let releases = archived_releases(session, &self.target).await?;
        if releases.is_empty() {
            return Err(Refusal::outdated(format!("{} no longer has archived assets", self.target)));
        }
        let question = Question::new(format!("Purge the archived assets of all releases of {}", self.target));
        Ok(Some(question.detail(format!("These are those of {}. {CONSEQUENCE}", names(&releases)))))
    }

    async fn run(self, session: &Session, _: Answer) -> Result<Done, Refusal> {
        purge(session, &self.target, None).await
    }
}

async fn archived_releases(session: &Session, target: &Target) -> Result<Vec<u64>, Refusal> {
    load_to_change(session, target).await?;
    let Target { project, environment } = target.clone();
    let request = ListAssetsRequest { project, environment };
    let archives = session.call(Operations::list_assets, request).await?.archives;
    let archives =
        archives.iter().filter(|a| !matches!(a.state(), Some(ArchiveState::Purged | ArchiveState::Empty)));
    Ok(archives.map(|archive| archive.release).collect())
}

async fn purge(session: &Session, target: &Target, release: Option<u64>) -> Result<Done, Refusal> {
    let Target { project, environment } = target.clone();
    let request = PurgeAssetsRequest { project, environment, release, all: release.is_none() };
    let response = session.call(Operations::purge_assets, request).await?;
    let subject = release.map_or_else(|| "all releases".to_owned(), |release| format!("r{release}"));
    let mut sentences = vec![format!("The archived assets of {subject} of {target} were purged.")];
    if !response.serving.is_empty() {
        sentences
            .push(format!("The running instances of {} still serve these files.", names(&response.serving)));
    }
    if !response.remaining.is_empty() {
        sentences.push(format!("Other archives ({}) may hold the same files.", names(&response.remaining)));
    }
    Ok(Done::unless(response.no_change, sentences.join(" ")))
}

fn names(releases: &[u64]) -> String {
    releases.iter().map(|release| format!("r{release}")).collect::<Vec<_>>().join(", ")
}
