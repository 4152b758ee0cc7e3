//! The Next.js Server Actions key and deployment ID that are passed to builds.

use bollard::query_parameters::InspectImageOptions;
use temps_agent::build::Build;
use temps_core::model::{DeploymentId, Redacted};

use crate::support::{Fixture, image_id};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Docker"]
async fn deployment_id_derives_from_source_unless_user_sets_it() {
    let fixture = Fixture::new().await;
    let build_and_read_id = async |arg_default: &str, source: &str, variable: Option<&str>| {
        let dockerfile = format!(
            "FROM scratch\nCOPY tool /\nARG NEXT_DEPLOYMENT_ID{arg_default}\nENV ID=$NEXT_DEPLOYMENT_ID\n\
             RUN --mount=type=secret,id=NEXT_SERVER_ACTIONS_ENCRYPTION_KEY,required=true [\"/tool\", \"a\"]\n"
        );
        let mut task =
            fixture.build_task(&[("Dockerfile", dockerfile.as_bytes()), ("a", source.as_bytes())]).await;
        task.secrets.extend(variable.map(|id| ("NEXT_DEPLOYMENT_ID".to_owned(), Redacted(id.to_owned()))));
        let image = fixture.builder.build(DeploymentId(1), &task, &drop).await.expect("built with the key");
        let config = fixture
            .docker
            .inspect_image(image_id(&image), None::<InspectImageOptions>)
            .await
            .expect("the image exists")
            .config;
        let variables = config.and_then(|config| config.env).expect("variables");
        variables.iter().find_map(|pair| pair.strip_prefix("ID=")).expect("the variable is set").to_owned()
    };
    let first_id = build_and_read_id("", "1", None).await;
    assert_eq!(first_id.len(), 20);
    assert_eq!(build_and_read_id("", "1", None).await, first_id);
    assert_ne!(build_and_read_id("", "2", None).await, first_id);
    assert_eq!(build_and_read_id("=default", "1", None).await, "default");
    assert_eq!(build_and_read_id("", "1", Some("own")).await, "own");
}
