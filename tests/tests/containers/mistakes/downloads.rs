//! A branch's Dockerfile downloads from the node's own machine with `ADD`, which the firewall does not see.

use std::path::Path;

use temps_tests::app::App;
use temps_tests::check;
use temps_tests::clients::repository::git;
use temps_tests::cluster::backend::Backend;
use temps_tests::error::Result;

use super::Story;
use super::operator::{Interface, Operator};

const STORIES: [Story; 1] = [("`ADD` with a URL in a preview", preview_cannot_add_a_url)];

#[test]
#[ignore = "needs Docker"]
fn mistakes_let_no_preview_pass_the_firewall() -> Result {
    super::tell(Backend::Docker, &[Interface::Cli], &STORIES)
}

fn preview_cannot_add_a_url(operator: &Operator<'_>) -> Result {
    let cluster = operator.cluster;
    let step = format!("ADD http://{}/.well-known/temps/health /health", cluster.nodes[0].config.edge_addr);
    let app = App::named("downloads", "v1")?.set("processes.web.instances", 1)?.with_build_step(&step);
    let directory = cluster.write_app(&app)?;
    for command in [&["init", "-q", "-b", "branch"][..], &["add", "."], &["commit", "-q", "-m", "Download"]] {
        git(Path::new(&directory), command)?;
    }
    let output = cluster.cli().run(&["deploy", "downloads", &directory, "--preview", "-y"])?;
    check!(output.code != 0 && output.stderr.contains("download it with `RUN`"), "{output:#?}");
    cluster.cli().text(&["deploy", "downloads", &directory, "-y"]).map(drop)
}
