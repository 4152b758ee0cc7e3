//! The unpacked layers of large images, which new engines share instead of unpacking them again.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use serde_json::json;

use super::{Engine, Machine, Switch, leftovers, run};
use crate::error::Result;

/// Copies the unpacked image in `archive` to the engine that will start in `engine_dir`, so that it need not be
/// loaded.
///
/// The layers' files are hard links, so this does nothing if `archive` is on another mount.
pub(crate) fn share_layers(archive: &Path, engine_dir: &Path) -> Result {
    let data_dir = engine_dir.join("data");
    fs::create_dir_all(&data_dir)?;
    let probe = data_dir.join("link");
    match fs::hard_link(archive, &probe) {
        Err(error) if error.kind() == ErrorKind::CrossesDevices => return Ok(()),
        result => result.and_then(|()| fs::remove_file(probe))?,
    }
    copy_images(&unpack_once(archive)?, &data_dir)
}

/// Records a registry's digest for each layer of `image`, as a pull does. Otherwise the engine compresses the layers when
/// a node first exports an image that is built on them, which takes half a minute for a large one.
pub(crate) fn mark_as_pulled(engine: &Engine, image: &str) -> Result {
    let records = engine.data_dir().join("image/overlay2/distribution/v2metadata-by-diffid/sha256");
    fs::create_dir_all(&records)?;
    let layers =
        engine.run_client(&["image", "inspect", "--format", r#"{{join .RootFS.Layers " "}}"#, image])?;
    for digest in layers.split_whitespace() {
        let record = json!([{ "Digest": digest, "SourceRepository": "registry.example/base" }]);
        fs::write(records.join(digest.trim_start_matches("sha256:")), record.to_string())?;
    }
    Ok(())
}

fn unpack_once(archive: &Path) -> Result<PathBuf> {
    let unpacked = archive.with_extension("layers");
    let lock = File::open(archive)?;
    lock.lock()?;
    if !unpacked.exists() {
        let (dir, switch) = (leftovers::create_temp_dir()?, Switch::new()?);
        let mut machine = Machine::start(&switch, &dir.path().join("layers-engine"))?;
        machine.engine.run_client(&["load", "--quiet", "--input", &archive.to_string_lossy()])?;
        machine.engine.stop()?;
        let partial = dir.path().join("partial");
        fs::create_dir(&partial)?;
        copy_images(&machine.engine.data_dir(), &partial)?;
        nix::unistd::syncfs(&lock).map_err(std::io::Error::from)?;
        fs::rename(partial, &unpacked)?;
    }
    Ok(unpacked)
}

/// Copies an engine's images. Does nothing with containerd's image store, which has no `overlay2`.
fn copy_images(from: &Path, to: &Path) -> Result {
    let (layers, index) = (from.join("overlay2"), from.join("image"));
    if layers.exists() {
        run("cp", &["--archive", "--link", &layers.to_string_lossy(), &to.to_string_lossy()])?;
        run("cp", &["--archive", &index.to_string_lossy(), &to.to_string_lossy()])?;
    }
    Ok(())
}
