//! Images whose files a power loss has left empty in the engine.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use bollard::query_parameters::InspectImageOptions;
use temps_agent::runtime::docker::ImageSource;
use temps_core::model::Artifact;

use crate::support::{Fixture, image_id};

/// Imports an image whose top layer has the file `page`. That layer is not built, because the build cache would keep it.
async fn import(fixture: &Fixture, page: &str) -> Artifact {
    let base = fixture
        .build(1, &[("Dockerfile", b"FROM scratch\nCOPY tool /\nCMD [\"/tool\"]\n")])
        .await
        .expect("built");
    let docker = |arguments: &[&str]| {
        let host = format!("unix://{}", fixture.docker_socket.display());
        let output =
            Command::new("docker").args(["--host", &host]).args(arguments).output().expect("started");
        assert!(output.status.success(), "{output:?}");
        String::from_utf8_lossy(&output.stdout).trim().to_owned()
    };
    let (container, file) =
        (docker(&["create", image_id(&base)]), tempfile::NamedTempFile::new().expect("a file"));
    fs::write(&file, page).expect("written");
    docker(&["cp", &file.path().to_string_lossy(), &format!("{container}:/page")]);
    let id = docker(&["commit", &container]);
    docker(&["rm", &container]);
    let image = fixture.images.export(&id).await.expect("exported");
    fixture.remove_image(&id).await;
    fixture.images.ensure(&image).await.expect("imported");
    image
}

/// Returns the engine's directory with the files of an image's top layer, if this process can change it.
async fn top_layer(fixture: &Fixture, image: &Artifact) -> Option<PathBuf> {
    let details = fixture
        .docker
        .inspect_image(image_id(image), None::<InspectImageOptions>)
        .await
        .expect("the engine can read the image");
    Some(PathBuf::from(details.graph_driver?.data.get("UpperDir")?)).filter(|dir| dir.is_dir())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root and Docker"]
async fn image_with_empty_files_is_imported_again() {
    let fixture = Fixture::new().await;
    let image = import(&fixture, "hello").await;
    let layer = top_layer(&fixture, &image).await.expect("changing layers needs root and overlay2");
    let page = async || fs::read_to_string(top_layer(&fixture, &image).await.expect("a layer").join("page"));

    // First, damage that the engine itself notices when the image is inspected.
    for file in ["page", "../link", "../lower"] {
        fs::write(layer.join(file), "").expect("emptied");
    }
    assert!(fixture.docker.inspect_image(image_id(&image), None::<InspectImageOptions>).await.is_err());
    fixture.images.ensure(&image).await.expect("repaired");
    assert_eq!(page().await.expect("read"), "hello");

    // Then, damage that the engine cannot notice. Only the record of the unsynced import reveals it.
    fs::write(top_layer(&fixture, &image).await.expect("a layer").join("page"), "").expect("emptied");
    fixture.reopen_during_import(&image).ensure(&image).await.expect("repaired");
    assert_eq!(page().await.expect("read"), "hello");
}
