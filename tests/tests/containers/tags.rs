//! Tests that an image tag is resolved once, when the deployment is accepted.

use std::collections::BTreeSet;

use temps_tests::app::App;
use temps_tests::clients::http_client;
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::deployment::{Deployment, deployment_number};
use temps_tests::cluster::{Cluster, DEPLOY_TIMEOUT, with_cluster};
use temps_tests::error::Result;
use temps_tests::{check, check_eq, wait};

/// Returns the build names (`x-build` header) in the responses from all edges.
fn serving_builds(cluster: &Cluster) -> Result<BTreeSet<String>> {
    let mut builds = BTreeSet::new();
    for target in cluster.edges() {
        for _ in 0..9 {
            let page = http_client::get(target.address, "tagged.localhost", "/")?;
            builds.insert(page.header("x-build").to_owned());
        }
    }
    Ok(builds)
}

/// Moving a tag does not affect existing releases. All instances run the image that the tag pointed to at
/// deployment time, a rollback restores the earlier image, and deploying the moved tag creates a new release.
#[test]
#[ignore = "needs Docker"]
fn resolves_image_tag_once() -> Result {
    with_cluster(Backend::Docker, |cluster| {
        // Nothing listens at this registry address, so pulls fail immediately.
        let repository = format!("{}:1/app", cluster.host_ip());
        let name = format!("{repository}:latest");
        let app = App::named("tagged", "any")?.set("processes.web.command", "/hello")?;
        let app_dir = cluster.write_app(&app)?;
        let build_image = |build: &str| -> Result<String> {
            let context = cluster.write_app(&App::named("tagged", build)?)?;
            cluster.engine(0)?.build(&name, context.as_ref())
        };
        let deploy = || -> Result<u64> {
            let command = ["deploy", "-p", "tagged", &app_dir, "--image", &name, "-y", "--detach"];
            deployment_number(&cluster.cli().json(&command)?)
        };
        let await_success = |number: u64| -> Result<Deployment> {
            let deployment = cluster.await_finished(number, DEPLOY_TIMEOUT)?;
            check_eq!(deployment.phase, "succeeded", "{}", deployment.timeline());
            Ok(deployment)
        };
        let check_serves_only = |build: &str, description: &str| -> Result {
            check_eq!(serving_builds(cluster)?, BTreeSet::from([build.to_owned()]), "{description}");
            Ok(())
        };
        build_image("x")?;
        let first_deployment = await_success(deploy()?)?;
        check_serves_only("x", "the first deployment")?;

        build_image("y")?;
        let second_number = deploy()?;
        // Move the tag while the deployment is running.
        build_image("z")?;
        let second_deployment = await_success(second_number)?;
        check_serves_only("y", "the tag's image at the time of the deployment")?;
        check!(
            first_deployment.release != second_deployment.release,
            "a moved tag must create a new release"
        );
        check!(
            first_deployment.image != second_deployment.image,
            "the images must differ: {} and {}",
            first_deployment.image,
            second_deployment.image
        );

        let output = cluster.cli().run(&["deployments", "rollback", "-p", "tagged", "-y"])?;
        check_eq!(output.code, 0, "{output:#?}");
        wait::until("the previous build to serve", DEPLOY_TIMEOUT, || {
            serving_builds(cluster).is_ok_and(|builds| builds == BTreeSet::from(["x".to_owned()]))
        })
    })
}
