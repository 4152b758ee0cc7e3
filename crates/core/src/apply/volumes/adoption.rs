//! Handles requests to adopt a volume, which copy its data into a volume of an application.

use super::super::{ApplyContext, ApplyResult, not_found};
use crate::command::Rejection;
use crate::container_data::{self, warnings};
use crate::model::{Adoption, Environment, Spec, VolumeId};
use crate::volumes::adoptable::Adoptable;
use crate::volumes::{self, prepare};

impl ApplyContext<'_> {
    /// Without `environment`, the data goes to the very environment that wrote it, and never to a later one
    /// with the same name.
    pub(super) fn adopt_volume(
        &mut self,
        (project, environment): (&str, Option<&str>),
        id: VolumeId,
        name: Option<&String>,
    ) -> ApplyResult {
        let conflict = |reason| Rejection::Conflict { reason };
        let adopted = Adoptable::find(self.state, id)
            .filter(|found| self.format.adopts_old_volumes() || matches!(found, Adoptable::ContainerData(_)))
            .filter(|found| environment.is_some() || found.project() == project)
            .ok_or_else(|| not_found(format!("kept volume {id} in project {project:?}")))?;
        self.check_adoptable(adopted).map_err(conflict)?;
        let target = match environment {
            Some(name) => self.require_environment(project, name)?,
            None => self.writer_of(adopted).map_err(conflict)?,
        };
        let release = self.state.live_release(target);
        let release =
            release.ok_or_else(|| conflict("the application has no release; deploy it first".to_owned()))?;
        let name = choose_volume(&release.spec, adopted, name).map_err(conflict)?;
        let set = self.state.volumes.get(&target.id).ok_or_else(|| {
            conflict("the application has not started with its volumes yet; start it first".to_owned())
        })?;
        let task = prepare::prepare_adoption(self.state, set, adopted, self.format).map_err(conflict)?;
        self.request_adoption(set.id, task, Adoption { kept: id, name })
    }

    fn check_adoptable(&self, adopted: Adoptable<'_>) -> Result<(), String> {
        let id = adopted.id();
        if adopted.is_missing() {
            let node = self.state.node_name(adopted.node());
            return Err(format!(
                "{id} is missing on {node}; `temps volumes list --all` shows the other volumes"
            ));
        }
        if let Adoptable::Volume(set, volume) = adopted
            && volumes::is_in_use(self.state, set, volume)
        {
            return Err(format!(
                "{} ({}) uses {id}; choose a replaced or unused volume from `temps volumes list --all`",
                set.project, set.environment
            ));
        }
        Ok(())
    }

    fn writer_of(&self, adopted: Adoptable<'_>) -> Result<&Environment, String> {
        adopted.environment().and_then(|id| self.state.environments.get(&id)).ok_or_else(|| {
            format!(
                "the environment of {} was removed; deploy an application with a volume, and name it with `--into PROJECT/ENVIRONMENT`",
                adopted.id()
            )
        })
    }
}

/// Returns the name of the volume that receives the data.
fn choose_volume(spec: &Spec, adopted: Adoptable<'_>, requested: Option<&String>) -> Result<String, String> {
    let id = adopted.id();
    let names = spec.volumes.keys().map(String::as_str).collect::<Vec<_>>().join(", ");
    let (original, place, advice) = match adopted {
        Adoptable::ContainerData(kept) => {
            let source = &kept.data.source;
            let place = format!("mounted at {}", source.path);
            (container_data::volume_at(spec, &source.path), place, warnings::advice(source))
        }
        Adoptable::Volume(_, volume) => (
            Some(&volume.name).filter(|name| spec.volumes.contains_key(*name)),
            format!("named {}", volume.name),
            format!("add {} to [volumes]", volume.name),
        ),
    };
    match requested.or(original) {
        Some(name) if spec.volumes.contains_key(name) => Ok(name.clone()),
        _ if spec.volumes.is_empty() => Err(format!(
            "the application has no volume for {id}: {advice}, deploy, and run this command again"
        )),
        Some(name) => Err(format!("the application has no volume {name:?}; choose one of: {names}")),
        None => Err(format!(
            "no volume is {place}; add one and deploy, or pass `--as NAME` to replace the content of one of: {names}"
        )),
    }
}
