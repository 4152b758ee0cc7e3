//! Simulates settings changes and redeployments.

use proptest::prelude::{ProptestConfig, any, proptest};
use rand::RngExt;
use rand::rngs::StdRng;
use temps_core::command::{Command, Resource, SettingsChange};
use temps_core::model::{DeploymentId, Phase, Setting, Settings, Spec};

use super::{Behaviour, World, spec};
use crate::{check_rollout_limits, set_strategy, surge_and_unavailable};

/// Setting values under which a working release deploys successfully, regardless of its `temps.toml`.
const SAFE_SETTING_VALUES: [(Setting, &[&str]); 7] = [
    (Setting::HealthPath, &["/up", "/api/health"]),
    (Setting::HealthyThreshold, &["1", "3"]),
    (Setting::Strategy, &["rolling", "blue_green", "recreate"]),
    (Setting::MaxSurge, &["1", "2"]),
    (Setting::DrainTimeout, &["0s", "1s", "20s"]),
    (Setting::Watch, &["0s", "8s"]),
    (Setting::Keep, &["1", "3"]),
];

/// Returns a command that sets and unsets random settings.
pub(crate) fn random_settings_change(rng: &mut StdRng, project: &str) -> Command {
    let (mut set, mut unset) = (Settings::default(), std::collections::BTreeSet::new());
    for (setting, values) in SAFE_SETTING_VALUES {
        match rng.random_range(0..4) {
            0 => {
                let value = setting.parse(values[rng.random_range(0..values.len())]).unwrap();
                set.0.insert(setting, value);
            }
            1 => {
                unset.insert(setting);
            }
            _ => {}
        }
    }
    let (project, environment) = (project.to_owned(), "production".to_owned());
    Command::SetSettings(SettingsChange { project, environment, set, unset })
}

impl World {
    pub(crate) fn redeploy_random(&mut self) {
        let ids: Vec<DeploymentId> = self.state.deployments.keys().copied().collect();
        if !ids.is_empty() {
            let deployment = ids[self.rng.random_range(0..ids.len())];
            let reply = self.write(Command::Redeploy { deployment, no_rollback: false, basis: None });
            self.redeployments += u64::from(reply.result().is_ok());
        }
    }

    fn latest_deployment(&self) -> (DeploymentId, Phase, Spec, Spec) {
        let deployment = self.state.deployments.values().next_back().unwrap();
        let release = &self.state.releases[&deployment.to];
        (deployment.id, deployment.phase, Spec::clone(&release.spec), release.file_spec())
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, failure_persistence: None, ..ProptestConfig::default() })]

    /// A redeployment applies the stored settings, stays within the rollout limits, and preserves the values
    /// from `temps.toml`.
    #[test]
    fn redeploy_respects_limits_and_preserves_file_spec(
        seed in any::<u64>(), nodes in 1_u64..5, instances in 1_u32..6, rules in surge_and_unavailable(), strategy_index in 0_usize..4,
    ) {
        let mut world = World::new(seed, nodes);
        let mut file_spec = spec(instances, rules.0, rules.1);
        set_strategy(&mut world.rng, &mut file_spec, strategy_index);
        world.deploy(file_spec.clone(), Behaviour::Good);
        world.settle(10 * 60_000);
        for _ in 0..2 {
            let command = random_settings_change(&mut world.rng, &world.project);
            world.write(command);
            let settings = world.state.environment("shop", "production").unwrap().settings.clone();
            world.extra_check = check_rollout_limits;
            let deployment = world.latest_deployment().0;
            let result = world.write(Command::Redeploy { deployment, no_rollback: false, basis: None }).result();
            assert!(matches!(result, Ok(Resource::Deployment(id)) if id != deployment), "{result:?}");
            world.settle(10 * 60_000);
            let (_, phase, effective_spec, restored_spec) = world.latest_deployment();
            assert_eq!((phase, restored_spec), (Phase::Succeeded, file_spec.clone()));
            for (setting, value) in &settings.0 {
                assert_eq!(setting.of(&effective_spec).as_ref(), Some(value));
            }
            world.extra_check = |_| Ok(());
        }
        world.check_final_state();
    }
}
