//! The forms that back up, restore, move, adopt and delete volumes.

use temps_wire::proto::{
    AdoptVolumeRequest, EnvironmentVolumes, ListVolumesResponse, MoveVolumesRequest, RemoveVolumeRequest,
    RestoreVolumesRequest, VolumeBackup, VolumeTask, VolumesRequest,
};
use temps_wire::wording::volumes as wording;

use super::list;
use crate::dashboard::choices::Target;
use crate::dashboard::format;
use crate::dashboard::forms::{Action, Answer, Button, Done, Field, Question, Refusal, form};
use crate::dashboard::layout::NodeBadge;
use crate::dashboard::session::Session;
use crate::operations::Operations;

form! {
    pub(super) struct BackUpVolumes(target: &Target) {
        target: Target = Field::hidden(target.clone()),
    } => Button::new("Back up now")
}

impl Action for BackUpVolumes {
    async fn run(self, session: &Session, _: Answer) -> Result<Done, Refusal> {
        let Target { project, environment } = self.target.clone();
        let request = VolumesRequest { project, environment };
        session.call(Operations::back_up_volumes, request).await?;
        Ok(begun(format!("A backup of the volumes of {}", self.target)))
    }
}

form! {
    /// Restores `backup`, or else the newest one. A destination may have backups that are not listed.
    pub(super) struct RestoreVolumes(set: &EnvironmentVolumes, backup: Option<&VolumeBackup>) {
        target: Target = Field::hidden(Target::new(&set.project, &set.environment)),
        backup: Option<String> = Field::hidden(backup.map(|backup| backup.id.clone())),
        newest: Option<String> = Field::hidden(newest_id(set)).only_if(backup.is_none()),
    } => match backup {
        Some(backup) => Button::danger("Restore").named(format!("Restore backup {}", backup.id)),
        None => Button::danger("Restore the newest"),
    }
}

impl Action for RestoreVolumes {
    async fn question(&self, session: &Session) -> Result<Option<Question>, Refusal> {
        let set = current_set(session, &self.target).await?;
        if self.backup.is_none() && newest_id(&set) != self.newest {
            return Err(Refusal::outdated("another backup is now the newest"));
        }
        let source = match self.backup.as_ref().or(self.newest.as_ref()) {
            Some(id) => {
                let backup = set.backups.iter().find(|backup| backup.id == *id);
                let backup =
                    backup.ok_or_else(|| Refusal::outdated(format!("backup {id} no longer exists")))?;
                match backup.available {
                    true => format!("backup {id} ({})", format::time(backup.taken_ms).text()),
                    false => self.source(),
                }
            }
            None => self.source(),
        };
        let question = Question::new(format!("Restart {} with {source}", self.target));
        Ok(Some(question.detail(format!("{}. You can adopt them again.", wording::RESTORE_LOSS))))
    }

    async fn run(self, session: &Session, _: Answer) -> Result<Done, Refusal> {
        let task = format!("The restore of {} to {}", self.source(), self.target);
        let Target { project, environment } = self.target;
        let backup = self.backup.unwrap_or_default();
        let request = RestoreVolumesRequest { project, environment, backup, node: String::new() };
        session.call(Operations::restore_volumes, request).await?;
        Ok(begun(task))
    }
}

impl RestoreVolumes {
    fn source(&self) -> String {
        self.backup.as_ref().map_or_else(|| "the newest backup".to_owned(), |id| format!("backup {id}"))
    }
}

form! {
    pub(super) struct MoveVolumes(set: &EnvironmentVolumes, nodes: &[NodeBadge]) {
        target: Target = Field::hidden(Target::new(&set.project, &set.environment)),
        from: String = Field::hidden(set.node.clone()),
        node: Option<String> = {
            let others = nodes.iter().filter(|node| node.name != set.node && node.is_up);
            let others = others.map(|node| (node.name.as_str(), node.name.as_str()));
            Field::choice("New node", [("", "Any other node")].into_iter().chain(others))
        },
    } => Button::new("Move").folded("Move to another node")
}

impl Action for MoveVolumes {
    async fn question(&self, session: &Session) -> Result<Option<Question>, Refusal> {
        let set = current_set(session, &self.target).await?;
        if set.node != self.from {
            return Err(Refusal::outdated(format!("the volumes are no longer on {}", self.from)));
        }
        let pause = (!set.move_pause.is_empty()).then(|| format!("While it moves, {}.", set.move_pause));
        Ok(Some(pause.into_iter().fold(Question::new(format!("Move {}", self.route())), Question::detail)))
    }

    async fn run(self, session: &Session, _: Answer) -> Result<Done, Refusal> {
        let task = format!("The move of {}", self.route());
        let Target { project, environment } = self.target;
        let request = MoveVolumesRequest { project, environment, node: self.node.unwrap_or_default() };
        session.call(Operations::move_volumes, request).await?;
        Ok(begun(task))
    }
}

impl MoveVolumes {
    fn route(&self) -> String {
        format!("{} from {} to {}", self.target, self.from, self.node.as_deref().unwrap_or("another node"))
    }
}

form! {
    pub(super) struct CancelVolumeTask(target: &Target, task: &VolumeTask) {
        target: Target = Field::hidden(target.clone()),
        task: u64 = Field::hidden(task.id),
        kind: String = Field::hidden(task.kind.clone()),
    } => Button::danger(format!("Cancel the {}", task.kind))
}

impl Action for CancelVolumeTask {
    async fn question(&self, session: &Session) -> Result<Option<Question>, Refusal> {
        let set = current_set(session, &self.target).await?;
        if wording::running_task(&set).is_none_or(|task| task.id != self.task) {
            return Err(Refusal::outdated(format!("that {} has ended", self.kind)));
        }
        let question = Question::new(format!("Cancel the {} of the volumes of {}", self.kind, self.target));
        Ok(Some(question.detail("The application keeps the volumes that it has.")))
    }

    async fn run(self, session: &Session, _: Answer) -> Result<Done, Refusal> {
        let text = format!("The {} of the volumes of {} was cancelled.", self.kind, self.target);
        let Target { project, environment } = self.target;
        let request = VolumesRequest { project, environment };
        let changed = session.call(Operations::cancel_volume_task, request).await?;
        Ok(Done::unless(changed.no_change, text))
    }
}

form! {
    /// `set` has the volume, unless a removed container has left it.
    pub(super) struct AdoptVolume(
        target: &Target,
        volume: &u64,
        set: Option<&EnvironmentVolumes>,
        mounted: &[String],
    ) {
        target: Target = Field::hidden(target.clone()),
        volume: u64 = Field::hidden(*volume),
        /// Whether a removed environment wrote the data. Only then may it go to another than its writer.
        inherit: bool = Field::hidden(set.is_some_and(|set| set.removed)),
        name: Option<String> = {
            let default =
                if set.is_some() { "The one with the same name" } else { "The one at the same path" };
            let names = mounted.iter().map(|name| (name.as_str(), name.as_str()));
            Field::choice("Volume that gets the data", [("", default)].into_iter().chain(names))
                .about(&["--as"])
        },
    } => Button::danger("Adopt")
        .named(format!("Adopt v{volume}"))
        .folded(format!("Use the data of v{volume}"))
}

impl Action for AdoptVolume {
    async fn question(&self, session: &Session) -> Result<Option<Question>, Refusal> {
        let volumes = list(session, &self.target).await?;
        let source = describe(&volumes, self.volume)?;
        let details = [
            self.inherit.then(|| "A removed environment with the same name wrote this data.".to_owned()),
            self.name.as_ref().map(|name| format!("The volume {name} gets the data.")),
            Some(wording::adoption_loss(volumes.environments.iter().find(|set| !set.removed)).to_owned()),
        ];
        let question = Question::new(format!("Restart {} with {source}", self.target));
        Ok(Some(details.into_iter().flatten().fold(question, Question::detail)))
    }

    async fn run(self, session: &Session, _: Answer) -> Result<Done, Refusal> {
        let task = format!("The adoption of v{} by {}", self.volume, self.target);
        let request = AdoptVolumeRequest {
            project: self.target.project,
            environment: if self.inherit { self.target.environment } else { String::new() },
            volume: self.volume,
            name: self.name.unwrap_or_default(),
        };
        session.call(Operations::adopt_volume, request).await?;
        Ok(begun(task))
    }
}

form! {
    pub(super) struct RemoveVolume(target: &Target, volume: &u64) {
        target: Target = Field::hidden(target.clone()),
        volume: u64 = Field::hidden(*volume),
    } => Button::danger("Delete").named(format!("Delete v{volume}"))
}

impl Action for RemoveVolume {
    async fn question(&self, session: &Session) -> Result<Option<Question>, Refusal> {
        let volume = describe(&list(session, &self.target).await?, self.volume)?;
        Ok(Some(Question::new(format!("Permanently delete {volume}"))))
    }

    async fn run(self, session: &Session, _: Answer) -> Result<Done, Refusal> {
        let text = format!("The volume v{} of {} was removed.", self.volume, self.target);
        let request = RemoveVolumeRequest { project: self.target.project, volume: self.volume };
        let changed = session.call(Operations::remove_volume, request).await?;
        Ok(Done::unless(changed.no_change, text))
    }
}

fn begun(task: String) -> Done {
    Done::new(task + " has begun. Its result appears under Tasks.")
}

fn newest_id(set: &EnvironmentVolumes) -> Option<String> {
    set.backups.first().map(|backup| backup.id.clone())
}

async fn current_set(session: &Session, target: &Target) -> Result<EnvironmentVolumes, Refusal> {
    let set = list(session, target).await?.environments.into_iter().find(|set| !set.removed);
    set.ok_or_else(|| Refusal::outdated(format!("{target} no longer has volumes")))
}

fn describe(volumes: &ListVolumesResponse, id: u64) -> Result<String, Refusal> {
    let in_set = |set: &EnvironmentVolumes| {
        set.volumes.iter().find(|volume| volume.id == id).map(|volume| wording::describe(set, volume))
    };
    let kept = volumes.kept.iter().find(|kept| kept.id == id).map(wording::describe_kept);
    let found = kept.or_else(|| volumes.environments.iter().find_map(in_set));
    found.ok_or_else(|| Refusal::outdated(format!("the volume v{id} no longer exists")))
}
