//! What the cluster does with the facts about a Dockerfile.

use temps_core::command::{Command, NewSecret, SecretsChange};
use temps_core::model::{NodeId, Origin, PreviewRules, Redacted, SecretForm, Source, Spec};
use temps_core::previews::adapt_spec;
use temps_core::releasing::{Deploy, GivenSettings, Intent, Request, prepare};

use super::values::RESTART;
use super::{request, with};
use crate::world::World;

fn code_with_volume(path: &str) -> Spec {
    let origin = Origin { has_file: true, code_directory: Some("/srv/app".to_owned()), ..Origin::default() };
    with(|spec| {
        spec.origin = Some(Box::new(origin));
        spec.volumes.insert("data".to_owned(), path.to_owned());
    })
}

#[test]
fn volume_over_the_code_is_refused_until_it_is_accepted_once() {
    let mut world = World::after([]);
    for (path, is_refused) in
        [("/srv/app", true), ("/srv", true), ("/srv/app/data", false), ("/srv/ap", false)]
    {
        let expected = Vec::from_iter(is_refused.then_some("cover-code:data"));
        assert_eq!(world.harms_of(code_with_volume(path)), expected, "{path}");
    }
    let settings = GivenSettings::Written(code_with_volume("/srv/app"));
    let id = format!("sha256:{}", "a".repeat(64));
    let source = Some(Source::Image { reference: "redis".to_owned(), id, node: NodeId(1) });
    let prebuilt = Deploy { source, settings: settings.clone(), ..Deploy::default() };
    assert_eq!(world.compare(Intent::Deploy(Box::new(prebuilt))).unwrap().harms, []);

    let intent = world.new_code(settings);
    world.finish(intent, &["cover-code:data"]);
    assert!(world.harms_of(code_with_volume("/srv/app")).is_empty());

    // A release from before the check has accepted nothing.
    let mut world = World::after([Spec { origin: None, ..code_with_volume("/srv/app") }]);
    assert_eq!(world.harms_of(code_with_volume("/srv/app")), ["cover-code:data"]);
}

#[test]
fn preview_may_cover_the_code_if_production_does() {
    let harms_of_preview = |world: &mut World| {
        let mut spec = code_with_volume("/srv/app");
        adapt_spec(&mut spec, PreviewRules { branch: "fix".to_owned(), limit: 2, ..PreviewRules::default() });
        let intent = world.new_code(GivenSettings::Written(spec));
        let request = Request { environment: "fix".to_owned(), ..request(intent, &[]) };
        let harms = prepare(&world.state, "sim", &request).unwrap().comparison.unwrap().harms;
        Vec::from_iter(harms.into_iter().map(|harm| harm.name))
    };
    assert_eq!(harms_of_preview(&mut World::after([code_with_volume("/data")])), ["cover-code:data"]);
    assert!(harms_of_preview(&mut World::after([code_with_volume("/srv/app")])).is_empty());
}

#[test]
fn build_gets_the_plain_public_variables_and_runs_again_when_they_change() {
    let origin = Origin { reads_public_variables: true, ..Origin::default() };
    let mut world = World::after([with(|spec| {
        spec.origin = Some(Box::new(origin));
        spec.variables.insert("VITE_KEY".to_owned(), Redacted("file".to_owned()));
    })]);
    // Returns the variables of the restart's build, or `None` if it needs no build.
    let restart = |world: &mut World| {
        let release = world.compare(RESTART).unwrap().to;
        world.finish(RESTART, &[]);
        let Source::Build { options, .. } = release.source else { panic!("no build") };
        let pairs = options.public_variables.iter().map(|(name, value)| format!("{name}={value}"));
        release.artifact.is_none().then(|| Vec::from_iter(pairs).join(" "))
    };
    world.change_variable("DATABASE", Some("private"));
    assert_eq!(restart(&mut world), None);
    world.change_variable("VITE_URL", Some("one"));
    assert_eq!(restart(&mut world).unwrap(), "VITE_KEY=file VITE_URL=one");
    assert_eq!(restart(&mut world), None);

    let secret = NewSecret { value: Redacted("hidden".to_owned()), form: SecretForm::Variable };
    let change = SecretsChange {
        project: "shop".to_owned(),
        environment: "production".to_owned(),
        set: [("VITE_KEY".to_owned(), secret)].into(),
        remove: Vec::new(),
        retire: Vec::new(),
        withdraw: Vec::new(),
    };
    world.write(Command::SetSecrets(change)).result().unwrap();
    assert_eq!(restart(&mut world).unwrap(), "VITE_URL=one");
}
