//! The forms of backup destinations.

use temps_core::backups::usage::harm_of_abandoning;
use temps_core::command::BackupCommand;
use temps_core::model::{BackupDestination, BackupTarget, ClusterState, Millis};
use temps_core::text::parse::duration;
use temps_wire::proto::{
    AddBackupPlaceRequest, BackupPlace, ProtectDataRequest, RemoveBackupPlaceRequest, RunBackupRequest,
};

use crate::dashboard::format;
use crate::dashboard::forms::{
    Action, Address, Answer, Button, Done, Edit, Field, Question, Refusal, Secret, Text, digest, form,
};
use crate::dashboard::session::Session;
use crate::handlers::backups::backup_destinations::{check, requested_target};
use crate::operations::Operations;

const BUCKET: &str = "Bucket";
const BUCKET_HELP: &str = "A directory needs none of these.";

/// A stored destination with its name.
type Named<'a> = (&'a str, &'a BackupDestination);

form! {
    /// Adds a destination, or changes a stored one.
    pub(super) struct SaveDestination(stored: Option<Named<'_>>) {
        shown: Option<String> = Field::hidden(stored.map(|(_, stored)| settings(stored))),
        name: String = match stored {
            Some((name, _)) => Field::hidden(name.to_owned()),
            None => Field::text("Destination name").example("offsite").about(&["destination name"]),
        },
        to: Edit<Address> = Field::text("Bucket or directory")
            .value(Address(stored.map(|(_, stored)| stored.target.to_string()).unwrap_or_default()))
            .example("s3://bucket/temps or /mnt/backups")
            .about(&["cannot write", "cannot read", "does not respond", "the bucket is missing"])
            .edited(),
        every: Edit<Interval> = Field::text("Interval")
            .value(Interval(stored.map_or(temps_core::model::DAY, |(_, stored)| stored.interval)))
            .about(&["interval"])
            .edited(),
        endpoint: Edit<Option<Address>> = Field::text("Endpoint (if not AWS)")
            .value(bucket(stored).map(|[endpoint, ..]| Address(endpoint)))
            .example("https://minio.example.com")
            .under(BUCKET, BUCKET_HELP)
            .about(&["the endpoint must", "the endpoint \""])
            .edited(),
        region: Edit<Option<String>> = Field::text("Region")
            .value(bucket(stored).map(|[_, region, _]| region))
            .example("us-east-1")
            .under(BUCKET, BUCKET_HELP)
            .edited(),
        access_key: Edit<Option<String>> = Field::text("Access key")
            .value(bucket(stored).map(|[.., access_key]| access_key))
            .under(BUCKET, BUCKET_HELP)
            .about(&["cannot delete"])
            .edited(),
        secret_key: Option<Secret<String>> = Field::text("Secret key")
            .hint(if bucket(stored).is_some() { "Leave it empty to keep the stored one." } else { "" })
            .under(BUCKET, BUCKET_HELP)
            .about(&["a secret key"]),
        write_only: Edit<bool> = Field::checkbox("The key is write-only")
            .value(stored.is_some_and(|(_, stored)| stored.is_write_only))
            .hint("You then need another key for a recovery.")
            .under(BUCKET, BUCKET_HELP)
            .about(&["write-only"])
            .edited(),
    } => match stored {
        Some((name, _)) => Button::new("Save").named(format!("Save {name}")).folded(format!("Change {name}")),
        None => Button::new("Add destination").folded("Schedule backups"),
    }
}

/// The time between two backups.
struct Interval(Millis);

impl Text for Interval {
    fn parse(text: &str) -> Result<Self, String> {
        match duration::parse_retention(text) {
            Ok(millis) if millis > 0 => Ok(Self(millis)),
            _ => Err("Enter a duration with its unit, such as 30m, 6h or 1d.".to_owned()),
        }
    }

    fn format(&self) -> String {
        duration::format_retention(self.0)
    }
}

fn settings(stored: &BackupDestination) -> String {
    digest((stored.target.to_string(), bucket(Some(("", stored))), stored.interval, stored.is_write_only))
}

/// Returns the endpoint, the region and the access key of a destination that is a bucket.
fn bucket(stored: Option<Named<'_>>) -> Option<[String; 3]> {
    match &stored?.1.target {
        BackupTarget::Bucket { endpoint, region, access_key, .. } => {
            Some([endpoint, region, access_key].map(String::clone))
        }
        BackupTarget::Directory { .. } => None,
    }
}

impl SaveDestination {
    /// Returns a request that names only what the user has changed.
    fn request(&self) -> Result<AddBackupPlaceRequest, Refusal> {
        let is_bucket = self.to.value.0.starts_with("s3://");
        let changed = |name: &str, is_changed: bool, text: String, advice: &str| match is_changed {
            // The request has no way to clear a setting.
            true if text.is_empty() && is_bucket => Err(Refusal::of_field(name, advice)),
            true => Ok(text),
            false => Ok(String::new()),
        };
        let Self { endpoint, region, access_key, .. } = self;
        let endpoint_advice = "Enter the endpoint. For AWS, it is https://s3.REGION.amazonaws.com.";
        Ok(AddBackupPlaceRequest {
            name: self.name.clone(),
            to: self.to.value.format(),
            every_ms: self.every.value.0,
            endpoint: changed("endpoint", endpoint.is_changed, endpoint.value.format(), endpoint_advice)?,
            region: changed("region", region.is_changed, region.value.format(), "Enter the region.")?,
            access_key: changed(
                "access_key",
                access_key.is_changed,
                access_key.value.format(),
                "Enter the key.",
            )?,
            secret_key: self.secret_key.as_ref().map(|Secret(key)| key.clone()).unwrap_or_default(),
            is_write_only: Some(self.write_only.value),
            accept: Vec::new(),
        })
    }

    fn is_changed(&self) -> bool {
        let location = [self.to.is_changed, self.endpoint.is_changed, self.region.is_changed];
        let key = [self.access_key.is_changed, self.secret_key.is_some(), self.write_only.is_changed];
        self.every.is_changed || location.contains(&true) || key.contains(&true)
    }
}

impl Action for SaveDestination {
    async fn question(&self, session: &Session) -> Result<Option<Question>, Refusal> {
        let (state, name) = (session.state_for_admin()?, &self.name);
        if self.shown.is_none() {
            if state.backup_destinations.contains_key(name) {
                let message = format!("{name} already exists. Choose another name, or use “Change {name}”.");
                return Err(Refusal::of_field("name", message));
            }
            return Ok(None);
        }
        let stored = find(&state, name)?;
        if self.shown != Some(settings(stored)) {
            return Err(Refusal::outdated(format!("the destination {name} has been changed meanwhile")));
        }
        let target = requested_target(&self.request()?, Some(stored))?;
        if target == stored.target {
            return Ok(None);
        }
        let change = BackupCommand::AddDestination {
            name: name.clone(),
            target: target.clone(),
            interval: self.every.value.0,
            is_write_only: self.write_only.value,
        };
        check(&state, &session.caller, &change)?;
        if stored.target.has_same_location(&target) {
            let question = Question::new(format!("Replace the key of the destination {name}"));
            return Ok(Some(
                question.detail("The new key is tested first. The stored one cannot be recovered."),
            ));
        }
        let endpoint = match (&target, self.endpoint.is_changed) {
            (BackupTarget::Bucket { endpoint, .. }, true) => format!(" at {endpoint}"),
            _ => String::new(),
        };
        let title = format!("Move the destination {name} from {} to {target}{endpoint}", stored.target);
        let question = Question::new(title).detail("Existing backups are not copied to the new location.");
        Ok(Some(question.harming(harm_of_abandoning(&state, name, &[]).as_slice())))
    }

    async fn run(self, session: &Session, answer: Answer) -> Result<Done, Refusal> {
        if self.shown.is_some() && !self.is_changed() {
            return Ok(Done::unchanged());
        }
        let request = AddBackupPlaceRequest { accept: answer.accept, ..self.request()? };
        let response = session.call(Operations::add_backup_place, request).await?;
        let (name, verb) = (self.name, if self.shown.is_some() { "changed" } else { "added" });
        let result = match response.no_change {
            true => format!("The destination {name} already had these settings."),
            false => format!("The destination {name} was {verb}."),
        };
        Ok(Done::new(format!("{result} {}", describe_backup(session, &name)?)))
    }
}

form! {
    pub(super) struct BackUpNow(destination: &BackupPlace) {
        name: String = Field::hidden(destination.name.clone()),
    } => Button::new("Back up now").named(format!("Back up now to {}", destination.name))
}

impl Action for BackUpNow {
    async fn run(self, session: &Session, _: Answer) -> Result<Done, Refusal> {
        let request = RunBackupRequest { name: self.name.clone() };
        session.call(Operations::run_backup, request).await?;
        Ok(Done::new(describe_backup(session, &self.name)?))
    }
}

/// Describes the backup that an operation has just waited for.
fn describe_backup(session: &Session, name: &str) -> Result<String, Refusal> {
    let state = session.state_for_admin()?;
    let backup = state.backup_destinations.get(name).and_then(|destination| destination.last.as_ref());
    let file = backup.map(|backup| format!(": {}, {}", backup.file, format::size(backup.bytes)));
    Ok(format!("A backup was saved to {name}{}.", file.unwrap_or_default()))
}

form! {
    pub(super) struct MakeDefaultDestination(destination: &BackupPlace) {
        name: String = Field::hidden(destination.name.clone()),
    } => Button::new("Make the default").named(format!("Make the default: {}", destination.name))
}

impl Action for MakeDefaultDestination {
    async fn question(&self, session: &Session) -> Result<Option<Question>, Refusal> {
        let (state, name) = (session.state_for_admin()?, &self.name);
        check(&state, &session.caller, &BackupCommand::Protect { name: name.clone() })?;
        let old = state.backup_destinations.iter().find(|(other, old)| old.is_default && *other != name);
        let instead = old.map(|(old, _)| format!(" instead of {old}")).unwrap_or_default();
        let question = Question::new(format!("Make {name} the default destination{instead}"));
        Ok(Some(
            question
                .detail("Volumes, images and databases are backed up there, unless they name another one."),
        ))
    }

    async fn run(self, session: &Session, _: Answer) -> Result<Done, Refusal> {
        let request = ProtectDataRequest { name: self.name.clone() };
        let response = session.call(Operations::protect_data, request).await?;
        Ok(Done::unless(response.no_change, format!("{} is now the default destination.", self.name)))
    }
}

form! {
    pub(super) struct RemoveDestination(destination: &BackupPlace) {
        name: String = Field::hidden(destination.name.clone()),
    } => Button::danger("Remove").named(format!("Remove {}", destination.name))
}

impl Action for RemoveDestination {
    async fn question(&self, session: &Session) -> Result<Option<Question>, Refusal> {
        let (state, name) = (session.state_for_admin()?, &self.name);
        let target = &find(&state, name)?.target;
        check(&state, &session.caller, &BackupCommand::RemoveDestination { name: name.clone() })?;
        let question = Question::new(format!("Remove the destination {name}"))
            .detail(format!("No more backups are saved to {target}. The existing ones are not deleted."));
        Ok(Some(question.harming(harm_of_abandoning(&state, name, &[]).as_slice())))
    }

    async fn run(self, session: &Session, answer: Answer) -> Result<Done, Refusal> {
        let request = RemoveBackupPlaceRequest { name: self.name.clone(), accept: answer.accept };
        session.call(Operations::remove_backup_place, request).await?;
        Ok(Done::new(format!("The destination {} was removed. Its backups were not deleted.", self.name)))
    }
}

fn find<'a>(state: &'a ClusterState, name: &str) -> Result<&'a BackupDestination, Refusal> {
    let destination = state.backup_destinations.get(name);
    destination.ok_or_else(|| Refusal::outdated(format!("the destination {name} no longer exists")))
}
