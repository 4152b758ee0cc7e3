//! The form that starts an application whose volumes were on a removed node.

use std::cell::Cell;

use temps_tests::app::App;
use temps_tests::cluster::Cluster;
use temps_tests::cluster::backend::Backend;
use temps_tests::error::Result;
use temps_tests::wait;

use super::TIMEOUT;
use crate::walk::Walk;

pub(super) const FORM: &str = "StartWithEmptyVolumes";

#[test]
#[ignore = "needs Docker and Chromium"]
fn forms_work_in_a_browser() -> Result {
    let mut cluster = Cluster::start_with(Backend::Docker, 3, "15s")?;
    let cli = cluster.cli_at(&[0]);
    let on_others =
        |action| ["n1", "n2"].into_iter().try_for_each(|node| cli.text(&["nodes", action, node]).map(drop));
    on_others("cordon")?;
    // The loss cannot be repeated, so each round has its own application.
    for project in ["first", "second"] {
        let app = App::named(project, "v1")?.set("processes.web.instances", 1)?;
        cluster.deploy_ok(&app.set("volumes.data", "/data")?)?;
    }
    on_others("uncordon")?;
    cluster.nodes[2].power_off()?;
    wait::until("the node to be removed", TIMEOUT, || {
        cli.text(&["nodes", "rm", "n3", "--force", "-y"]).is_ok()
    })?;

    let (walk, project) = (Walk::start(&cluster, &[FORM])?, Cell::new("first"));
    walk.form(FORM, || Ok(format!("/projects/{}/production/settings", project.get())))
        .asks(|| Ok(format!("Start {} / production with empty volumes", project.get())))
        .says("is starting with empty volumes")
        .reads_with(|| Ok(cli.json(&["status", "-p", project.get()])?["environments"][0]["standing"].take()))
        .expects(|standing| standing == "open")
        .undo_with(|| {
            project.set("second");
            Ok(())
        })
        .run();
    walk.finish()?;
    cluster.close()
}
