//! Tests that a `temps.toml` above a limit is refused with little time and memory.

use std::fs;
use std::path::Path;
use std::process::Command;

use temps_tests::app::App;
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::with_cluster;
use temps_tests::error::Result;
use temps_tests::{check, check_eq};

#[test]
fn oversized_temps_toml_is_refused_cheaply() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        let repeat = |count, text: &str| {
            (0..count).map(|n: u32| text.replace('#', &n.to_string())).collect::<String>()
        };
        let process = "[processes.p#]\ncommand = 'x'\ninstances = 1000\n";
        let files = [
            (
                format!("[routes]\nredirect_from = [{}]", repeat(60_000, "'a#.test',")),
                "60000 entries, but the limit is 2000",
            ),
            (format!("[routes]\nallow = [{}]", repeat(10_001, "'10.0.0.1',")), "the limit is 10000"),
            (repeat(1_000, process), "the limit is 256"),
            (repeat(3, process), "3001 instances in all, but the limit is 2000"),
            (repeat(5_000, "[environments.e#]\n"), "the limit is 256"),
            (format!("[routes]\ndomains = [{}]", repeat(2_000, "'a.test',")), "only the first 50 problems"),
        ];
        let directory = cluster.write_app(&App::named("large", "v1")?)?;
        for (text, expected) in files {
            fs::write(
                Path::new(&directory).join("temps.toml"),
                format!("[processes.web]\ncommand = 'x'\ninstances = 1\n{text}"),
            )?;
            let deploy = cluster.cli().command(&["deploy", "-p", "large", &directory, "-y"]);
            let mut capped = Command::new("prlimit");
            capped.args(["--cpu=2", "--data=268435456"]).arg(deploy.get_program()).args(deploy.get_args());
            let output =
                capped.envs(deploy.get_envs().filter_map(|(name, value)| Some((name, value?)))).output()?;
            let message = String::from_utf8_lossy(&output.stderr);
            check_eq!(output.status.code(), Some(2), "{expected}: {message:.2000}");
            check!(message.contains(expected) && message.len() < 50_000, "{expected}: {message:.2000}");
        }
        check!(cluster.cli().run(&["status", "-p", "large"])?.code != 0, "the project was created");
        Ok(())
    })
}
