use super::{Kind, Setting, Settings, SettingsChanged, Value};
use crate::model::{CanaryStep, Release, ReleaseId, Source, Spec, Strategy, Verdict};

fn settings(pairs: &[(&str, &str)]) -> Settings {
    let parse_pair = |(key, text): &(&str, &str)| {
        let setting = Setting::from_key(key).unwrap();
        (setting, setting.parse(text).unwrap())
    };
    Settings(pairs.iter().map(parse_pair).collect())
}

fn release(settings: &Settings, file_spec: &Spec) -> Release {
    let (spec, overridden) = settings.apply_to(file_spec);
    Release {
        id: ReleaseId(1),
        environment: crate::model::EnvironmentId(1),
        source: Source::Bundle { bundle: crate::model::Artifact::default() },
        artifact: None,
        spec: spec.into(),
        overridden,
        variables: Default::default(),
        files: Default::default(),
        created_at: 0,
        verdict: Verdict::Unproven,
        copy_of: None,
        address_digest: None,
    }
}

/// Returns a non-default value for the setting, as text.
fn non_default_value(setting: Setting) -> &'static str {
    match setting.kind() {
        Kind::Path => "/api/health",
        Kind::Host => "a.example",
        Kind::Duration | Kind::Retention => "41s",
        Kind::Number => "7",
        Kind::Percent => "12.5%",
        Kind::Status => "204",
        Kind::Flag if setting == Setting::ArchiveAssets => "false",
        Kind::Flag => "true",
        Kind::Strategy => "blue_green",
    }
}

#[test]
fn each_setting_has_a_unique_key_and_sets_only_its_field() {
    for setting in Setting::ALL.iter().copied() {
        assert_eq!(Setting::from_key(setting.key()), Some(setting));
        assert!(setting.description().ends_with('.'), "{}", setting.description());
        let value = setting.parse(non_default_value(setting)).unwrap();
        assert_eq!(setting.format(&value), non_default_value(setting), "{}", setting.key());
        let mut spec = Spec::default();
        setting.put(&mut spec, Some(&value));
        let changed_settings: Vec<_> =
            Setting::ALL.iter().filter(|s| s.of(&spec) != s.of(&Spec::default())).collect();
        assert_eq!(changed_settings, [&setting]);
        assert_eq!(setting.of(&spec), Some(value));
        setting.put(&mut spec, setting.of(&Spec::default()).as_ref());
        assert_eq!(spec, Spec::default());
    }
    assert_eq!(Setting::from_key("health.pth"), None);
}

#[test]
fn parses_values_with_file_syntax() {
    for (key, text, expected) in [
        ("health.path", "up", "path must start with `/`; write \"/up\""),
        ("health.path", "/a b", "path must be printable ASCII without spaces"),
        ("health.host", "a..b", "\"a..b\": "),
        ("health.interval", "5", "the duration \"5\" needs a unit"),
        ("health.interval", "0s", "interval must be longer than 0"),
        ("health.timeout", "2m", "timeout must be at most 1m"),
        ("health.expect", "700", "\"700\" is not an HTTP status from 100 to 599"),
        ("deploy.max_surge", "1001", "max_surge must be at most 1000"),
        ("deploy.max_surge", "-1", "\"-1\" is not a whole number"),
        ("deploy.strategy", "blue", "unknown strategy \"blue\"; expected one of \"rolling\""),
        ("rollback.error_rate_factor", "1", "error_rate_factor must be at least 2"),
        ("rollback.error_rate_floor", "5", "\"5\" is not a percentage"),
        ("rollback.keep", "0", "keep must be at least 1"),
        ("rollback.warm", "1", "\"1\" is neither true nor false"),
    ] {
        let message = Setting::from_key(key).unwrap().parse(text).unwrap_err().to_string();
        assert!(message.starts_with(&format!("{key}: {expected}")), "{message}");
    }
    assert_eq!(
        Setting::Keep.parse_value("0").unwrap_err().to_string(),
        "keep must be at least 1",
        "the message must not have the key as a prefix"
    );
    assert_eq!(Setting::HealthHost.parse("A.Example"), Ok(Value::Text("a.example".to_owned())));
}

#[test]
fn file_spec_restores_overridden_values() {
    let mut canary_spec = Spec::default();
    canary_spec.deploy.strategy = Strategy::Canary;
    canary_spec.deploy.canary = vec![CanaryStep { weight: 5, hold: 9 }];
    canary_spec.deploy.sticky = Some("session".to_owned());
    canary_spec.health.host = Some("b.example".to_owned());
    let all_pairs: Vec<_> = Setting::ALL.iter().map(|s| (s.key(), non_default_value(*s))).collect();
    for file_spec in [Spec::default(), canary_spec.clone()] {
        for pairs in [
            &all_pairs[..],
            &all_pairs[..1],
            &[("health.host", "a.example")],
            &[("deploy.strategy", "canary")],
            &[],
        ] {
            let settings = settings(pairs);
            let release = release(&settings, &file_spec);
            for (setting, value) in &settings.0 {
                assert_eq!(
                    setting.of(&release.spec).as_ref(),
                    Some(value),
                    "the cluster setting overrides the file"
                );
            }
            let canary_option_count =
                release.spec.deploy.canary.len() + usize::from(release.spec.deploy.sticky.is_some());
            assert!(canary_option_count == 0 || release.spec.deploy.strategy == Strategy::Canary);
            assert_eq!(release.file_spec(), file_spec, "{pairs:?}");
        }
    }
}

#[test]
fn overrides_lists_only_differing_values() {
    let stored_settings =
        settings(&[("health.host", "a.example"), ("health.path", "/"), ("deploy.drain_timeout", "10m")]);
    let overrides: Vec<_> = release(&stored_settings, &Spec::default())
        .overrides()
        .into_iter()
        .map(|i| (i.setting.key(), i.value, i.file_value))
        .collect();
    assert_eq!(
        overrides,
        [
            ("health.host", "a.example".to_owned(), None),
            ("deploy.drain_timeout", "10m".to_owned(), Some("30s".to_owned())),
        ]
    );
    let change =
        SettingsChanged { set: stored_settings, unset: [Setting::Keep].into(), actor: "ann".to_owned() };
    assert_eq!(
        change.describe(),
        "Settings for the next deployment changed by ann: health.path = /, health.host = a.example, deploy.drain_timeout = 10m, rollback.keep reset to its temps.toml value"
    );
}
