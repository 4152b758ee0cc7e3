//! Tests of image reference resolution and image cleanup.

use std::collections::BTreeSet;
use std::net::{SocketAddr, TcpListener};

use bollard::models::ContainerCreateBody;
use bollard::query_parameters::{
    CreateContainerOptions, RemoveContainerOptions, RemoveImageOptions, TagImageOptions,
};
use temps_agent::build::Build;
use temps_agent::images::{FindError, FoundImage};
use temps_agent::runtime::docker::ImageSource;
use temps_core::model::Artifact;

use crate::support::{Fixture, image_id};

async fn build_image(fixture: &Fixture, name: &str) -> Artifact {
    let dockerfile = "FROM scratch\nCOPY tool text /\nCMD [\"/tool\"]\n";
    fixture
        .build(1, &[("Dockerfile", dockerfile.as_bytes()), ("text", name.as_bytes())])
        .await
        .expect("built")
}

/// Starts a registry that closes every connection, and returns its address.
fn broken_registry_address() -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").expect("bound");
    let address = listener.local_addr().expect("an address");
    std::thread::spawn(move || listener.incoming().for_each(drop));
    address
}

async fn add_foreign_tag(fixture: &mut Fixture, id: &str, tag: &str) -> String {
    let repository = format!("{}/stranger-{}", broken_registry_address(), fixture.cluster);
    let options = TagImageOptions { repo: Some(repository.clone()), tag: Some(tag.to_owned()) };
    fixture.docker.tag_image(id, Some(options)).await.expect("tagged");
    let name = format!("{repository}:{tag}");
    fixture.foreign_images.push(name.clone());
    name
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Docker"]
async fn resolves_reference_to_current_image_id() {
    let mut fixture = Fixture::new().await;
    let [old_image, new_image] = [build_image(&fixture, "old").await, build_image(&fixture, "new").await];
    let name = add_foreign_tag(&mut fixture, image_id(&old_image), "latest").await;
    let find_image = |reference: String, pull| {
        let images = fixture.images.clone();
        async move { images.find(&reference, pull).await }
    };
    let expected =
        |image: &Artifact| Ok(FoundImage { id: image_id(image).to_owned(), named: true, warning: None });
    assert_eq!(find_image(name.clone(), false).await, expected(&old_image));
    let untagged_name = name.strip_suffix(":latest").expect("a tag").to_owned();
    assert_eq!(find_image(untagged_name, false).await, expected(&old_image));
    assert_eq!(
        find_image(image_id(&old_image).to_owned(), true).await,
        expected(&old_image),
        "an image ID is never pulled"
    );
    let bare_id = image_id(&old_image).strip_prefix("sha256:").expect("a digest").to_owned();
    assert_eq!(find_image(bare_id, false).await, expected(&old_image));

    // The registry is unreachable, so the local image is used, with a warning.
    let FoundImage { id, warning, .. } = find_image(name.clone(), true).await.expect("found locally");
    let warning = warning.expect("a warning");
    assert_eq!(id, image_id(&old_image));
    assert!(warning.contains(&name) && warning.contains(&id), "{warning}");

    let options =
        TagImageOptions { repo: name.strip_suffix(":latest").map(str::to_owned), tag: Some("latest".into()) };
    fixture.docker.tag_image(image_id(&new_image), Some(options)).await.expect("tagged");
    assert_eq!(fixture.images.find(&name, false).await, expected(&new_image));
    // The stored artifact is content-addressed, so reassigning the tag does not affect the artifact.
    fixture.remove_image(image_id(&old_image)).await;
    fixture.images.ensure(&old_image).await.expect("loaded");
    assert!(fixture.has_image(image_id(&old_image)).await);
    assert_eq!(fixture.images.find(&name, false).await, expected(&new_image));

    let missing_name = format!("{name}-not");
    for pull in [false, true] {
        let error = fixture.images.find(&missing_name, pull).await.expect_err("not found");
        assert!(matches!(&error, FindError::NotFound(reason) if reason.contains(&missing_name)), "{error}");
    }
    let error =
        fixture.images.find(&format!("sha256:{}", "0".repeat(64)), true).await.expect_err("not found");
    assert!(matches!(error, FindError::NotFound(_)), "{error}");
    let error = fixture.images.find("../containers", true).await.expect_err("invalid reference");
    assert!(matches!(error, FindError::InvalidReference(_)), "{error}");
    let engine_error =
        Fixture::without_engine().images.find("app", false).await.expect_err("the engine is unreachable");
    assert!(matches!(engine_error, FindError::Transient(_)), "{engine_error}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Docker"]
async fn sweep_removes_only_own_unused_images() {
    let mut fixture = Fixture::new().await;
    let [kept_image, unused_image, used_image, tagged_image] = [
        build_image(&fixture, "kept").await,
        build_image(&fixture, "gone").await,
        build_image(&fixture, "used").await,
        build_image(&fixture, "named").await,
    ];
    let foreign_tag = add_foreign_tag(&mut fixture, image_id(&tagged_image), "mine").await;
    let options =
        CreateContainerOptions { name: Some(format!("stranger-{}", fixture.cluster)), ..Default::default() };
    let body = ContainerCreateBody { image: Some(image_id(&used_image).to_owned()), ..Default::default() };
    let container_id = fixture.docker.create_container(Some(options), body).await.expect("created").id;
    let other_cluster = Fixture::new().await;
    let other_image = build_image(&other_cluster, "others").await;

    fixture.images.prune_images(&BTreeSet::from([kept_image.digest.clone()])).await.expect("swept");
    assert!(
        fixture.has_image(image_id(&kept_image)).await
            && fixture.has_image(&fixture.images.tag_for(&kept_image.digest)).await
    );
    assert!(!fixture.has_image(image_id(&unused_image)).await, "the unused image is removed");
    assert!(fixture.has_image(image_id(&used_image)).await, "an image that a container uses is kept");
    assert!(fixture.has_image(&foreign_tag).await, "an image with a foreign tag is kept");
    assert!(!fixture.has_image(&fixture.images.tag_for(&tagged_image.digest)).await);
    assert!(other_cluster.has_image(image_id(&other_image)).await, "another cluster's image is kept");

    // The image is removed once nothing uses it.
    fixture.docker.remove_container(&container_id, None::<RemoveContainerOptions>).await.expect("removed");
    fixture.images.prune_images(&BTreeSet::new()).await.expect("swept");
    assert!(
        !fixture.has_image(image_id(&used_image)).await && !fixture.has_image(image_id(&kept_image)).await
    );
    fixture.reopen_builder().prune(&BTreeSet::new()).await;
    assert_eq!(
        fixture.images_with_label("dev.temps.cluster", &fixture.cluster).await,
        [image_id(&tagged_image)]
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Docker"]
async fn release_image_has_no_guessable_name() {
    let fixture = Fixture::new().await;
    let artifact = build_image(&fixture, "private").await;
    let (id, tag) = (image_id(&artifact), fixture.images.tag_for(&artifact.digest));
    for length in [4, 12, 63] {
        let prefix = &id["sha256:".len()..][..length];
        assert!(fixture.images.find(prefix, false).await.is_err(), "{prefix} is only an ID prefix");
    }
    for reference in [id, &tag] {
        assert!(!fixture.images.find(reference, false).await.expect("found").named, "{reference}");
    }

    // A tag in the pre-0.8 format is replaced, and the image is kept.
    let (repository, old_tag) =
        (format!("temps-{}", fixture.cluster), format!("n1-{}", &artifact.digest[..12]));
    let options = TagImageOptions { repo: Some(repository.clone()), tag: Some(old_tag.clone()) };
    fixture.docker.tag_image(id, Some(options)).await.expect("tagged");
    fixture.docker.remove_image(&tag, None::<RemoveImageOptions>, None).await.expect("untagged");
    fixture.images.prune_images(&BTreeSet::from([artifact.digest.clone()])).await.expect("swept");
    assert!(fixture.has_image(id).await && fixture.has_image(&tag).await);
    assert!(!fixture.has_image(&format!("{repository}:{old_tag}")).await);
}
