//! Reads and edits the metadata of an image archive. Engines write two formats into one archive: the legacy
//! Docker format and the OCI format. All engines can read the legacy format. The OCI metadata written by some
//! engines lists platforms that the archive does not contain.

use std::io;

use bollard::models::ImageInspect;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use crate::store::{ChunkPin, Entry, Manifest, blob_name, is_digest, is_image_id};

/// File that lists the archive's images in the legacy Docker format.
pub(super) const MANIFEST_FILE: &str = "manifest.json";
/// Maximum size of a JSON file that describes an image.
pub(super) const MAX_METADATA_BYTES: u64 = 16 << 20;
const OCI_MANIFEST_TYPE: &str = "application/vnd.oci.image.manifest.v1+json";
/// Label of a patched image: the ID of the image that it stands for.
const ORIGINAL_LABEL: &str = "dev.temps.original-image";
/// Label of a patched image: the sizes of its layers, which engines do not report.
const LAYER_SIZES_LABEL: &str = "dev.temps.layer-sizes";
/// The OCI metadata files, and the file that lists the image's original tags.
const OMITTED_FILES: [&str; 3] = ["index.json", "oci-layout", "repositories"];

/// Whether an archive entry is omitted on import because the engine does not need it.
pub(super) fn is_omitted(name: &str) -> bool {
    OMITTED_FILES.contains(&name)
}

/// Reads a stored JSON file.
pub(super) fn read_metadata(pin: &ChunkPin, entry: &Entry) -> io::Result<Vec<u8>> {
    if entry.size > MAX_METADATA_BYTES {
        return Err(invalid_image_error("its configuration is too large"));
    }
    let mut bytes = Vec::new();
    pin.read_file(entry, &mut bytes)?;
    Ok(bytes)
}

pub(super) fn invalid_image_error(reason: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("the image is invalid: {reason}"))
}

/// Returns the hexadecimal part of a digest such as `sha256:…`.
pub(super) fn hex_digest(digest: &str) -> Option<&str> {
    digest.strip_prefix("sha256:").filter(|digest| is_digest(digest))
}

/// Returns the digests of the uncompressed layers of an engine's image, from the bottom up.
pub(super) fn inspected_layers(image: &ImageInspect) -> Vec<String> {
    let layers = image.root_fs.iter().flat_map(|root| root.layers.iter().flatten());
    layers.map(|layer| hex_digest(layer).unwrap_or(layer).to_owned()).collect()
}

/// Like [`inspected_layers`], from an image's configuration.
pub(super) fn layer_digests(config: &[u8]) -> io::Result<Vec<String>> {
    let config: Value = serde_json::from_slice(config)?;
    let layers = config["rootfs"]["diff_ids"].as_array().into_iter().flatten();
    let digests: Option<_> = layers.map(|layer| Some(hex_digest(layer.as_str()?)?.to_owned())).collect();
    digests.ok_or_else(|| invalid_image_error("a layer has no SHA-256 digest"))
}

/// Returns the digest of the image's configuration, given the content of [`MANIFEST_FILE`].
pub(super) fn config_digest(manifest: &[u8]) -> Option<String> {
    let manifest: Value = serde_json::from_slice(manifest).ok()?;
    let digest = manifest[0]["Config"].as_str()?.rsplit('/').next()?.trim_end_matches(".json");
    is_digest(digest).then(|| digest.to_owned())
}

/// Returns the content of [`MANIFEST_FILE`] for an archive of blobs.
pub(super) fn docker_manifest(config: &str, layers: &[String]) -> Vec<u8> {
    let layers: Vec<_> = layers.iter().map(|layer| blob_name(layer)).collect();
    json!([{ "Config": blob_name(config), "RepoTags": null, "Layers": layers }]).to_string().into_bytes()
}

/// A layer or a configuration, uncompressed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Blob {
    pub(super) digest: String,
    pub(super) size: u64,
}

pub(super) fn label<'a>(image: &'a ImageInspect, name: &str) -> Option<&'a String> {
    image.config.as_ref()?.labels.as_ref()?.get(name)
}

/// Returns the ID of the image that a patched image stands for.
pub(super) fn original_id(image: &ImageInspect) -> Option<&String> {
    label(image, ORIGINAL_LABEL).filter(|id| is_image_id(id))
}

/// Returns the layers of an engine's image that has a [`patched_config`].
pub(super) fn patched_layers(image: &ImageInspect) -> Option<Vec<Blob>> {
    let mut sizes = label(image, LAYER_SIZES_LABEL)?.split(',');
    let with_size = |digest| Some(Blob { digest, size: sizes.next()?.parse().ok()? });
    inspected_layers(image).into_iter().map(with_size).collect()
}

/// Returns the configuration with `layers`, which include patches, instead of its own.
pub(super) fn patched_config(original: &[u8], layers: &[Blob]) -> Option<Vec<u8>> {
    let mut config: Value = serde_json::from_slice(original).ok()?;
    let digests = config.pointer_mut("/rootfs/diff_ids")?.as_array_mut()?;
    let patch_count = layers.len().checked_sub(digests.len())?;
    *digests = layers.iter().map(|layer| format!("sha256:{}", layer.digest).into()).collect();
    // Engines expect a step for each layer.
    if let Some(Value::Array(history)) = config.get_mut("history") {
        let created = history.last().and_then(|step| step.get("created"));
        let step = json!({ "created": created, "created_by": "temps: patch" });
        history.extend(std::iter::repeat_n(step, patch_count));
    }
    let sizes: Vec<_> = layers.iter().map(|layer| layer.size.to_string()).collect();
    let labels = config.pointer_mut("/config/Labels")?.as_object_mut()?;
    labels.insert(
        ORIGINAL_LABEL.to_owned(),
        format!("sha256:{}", hex::encode(Sha256::digest(original))).into(),
    );
    labels.insert(LAYER_SIZES_LABEL.to_owned(), sizes.join(",").into());
    serde_json::to_vec(&config).ok()
}

/// An image whose entries are named after their content. Images stored before version 0.12 may not be.
#[derive(Clone)]
pub(super) struct BlobImage {
    pub(super) config: Blob,
    /// From the bottom up.
    pub(super) layers: Vec<Blob>,
}

impl BlobImage {
    pub(super) fn read(pin: &ChunkPin, manifest: &Manifest) -> io::Result<Option<Self>> {
        let digest = hex_digest(&manifest.image).unwrap_or_default().to_owned();
        let Some(config) = manifest.file(&blob_name(&digest)) else { return Ok(None) };
        let with_size =
            |digest: String| Some(Blob { size: manifest.file(&blob_name(&digest))?.size, digest });
        let layers: Option<_> =
            layer_digests(&read_metadata(pin, config)?)?.into_iter().map(with_size).collect();
        Ok(layers.map(|layers| Self { config: Blob { digest, size: config.size }, layers }))
    }

    fn oci_manifest(&self) -> Vec<u8> {
        let describe = |media_type: &str, blob: &Blob| json!({ "mediaType": media_type, "digest": format!("sha256:{}", blob.digest), "size": blob.size });
        let describe_layer = |layer| describe("application/vnd.oci.image.layer.v1.tar", layer);
        let manifest = json!({
            "schemaVersion": 2,
            "mediaType": OCI_MANIFEST_TYPE,
            "config": describe("application/vnd.oci.image.config.v1+json", &self.config),
            "layers": self.layers.iter().map(describe_layer).collect::<Vec<_>>(),
        });
        manifest.to_string().into_bytes()
    }

    /// Returns the ID that containerd gives the image when it loads [`Self::oci_files`].
    pub(super) fn containerd_id(&self) -> String {
        format!("sha256:{}", hex::encode(Sha256::digest(self.oci_manifest())))
    }

    /// Returns the names and contents of the files that describe the image in the OCI format.
    pub(super) fn oci_files(&self, tag: &str) -> Vec<(String, Vec<u8>)> {
        let id = self.containerd_id();
        let manifest = self.oci_manifest();
        let index = json!({
            "schemaVersion": 2,
            "manifests": [{
                "mediaType": OCI_MANIFEST_TYPE,
                "digest": id,
                "size": manifest.len(),
                "annotations": { "io.containerd.image.name": format!("docker.io/library/{tag}") },
            }],
        });
        vec![
            (blob_name(hex_digest(&id).unwrap_or_default()), manifest),
            ("index.json".to_owned(), index.to_string().into_bytes()),
            ("oci-layout".to_owned(), br#"{"imageLayoutVersion":"1.0.0"}"#.to_vec()),
        ]
    }
}

/// Returns the manifest with `tag` as the image's only tag.
pub(super) fn with_tag(manifest: &[u8], tag: &str) -> Option<Vec<u8>> {
    let mut manifest: Value = serde_json::from_slice(manifest).ok()?;
    manifest.get_mut(0)?.as_object_mut()?.insert("RepoTags".to_owned(), json!([tag]));
    serde_json::to_vec(&manifest).ok()
}

#[cfg(test)]
mod tests {
    use super::{config_digest, with_tag};

    #[test]
    fn finds_the_config_digest_in_both_layouts() {
        let digest = "ab".repeat(32);
        for path in [format!("{digest}.json"), format!("blobs/sha256/{digest}")] {
            let manifest = format!("[{{\"Config\":\"{path}\",\"RepoTags\":null,\"Layers\":[\"a\"]}}]");
            assert_eq!(config_digest(manifest.as_bytes()), Some(digest.clone()));
            let tagged_manifest = with_tag(manifest.as_bytes(), "shop:1").unwrap();
            assert!(
                String::from_utf8(tagged_manifest.clone()).unwrap().contains("\"RepoTags\":[\"shop:1\"]")
            );
            assert_eq!(config_digest(&tagged_manifest), Some(digest.clone()));
        }
        assert_eq!((config_digest(b"[]"), config_digest(b"{"), with_tag(b"[]", "a")), (None, None, None));
    }
}
