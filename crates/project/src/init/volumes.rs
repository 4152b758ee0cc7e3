//! Turns the `VOLUME` instructions of a Dockerfile into `[volumes]`.

use std::collections::{BTreeMap, BTreeSet};

use temps_core::container_data::{is_within, printable_path, suggest_name};

use crate::file;

/// The paths that a stage of a Dockerfile names, or inherits from an earlier stage.
#[derive(Clone, Debug, Default)]
pub(super) struct StagePaths {
    pub(super) volumes: BTreeSet<String>,
    working_dir: String,
    /// The targets of `COPY` and `ADD`.
    copied: BTreeSet<String>,
}

/// Returns the paths of the last stage.
pub(super) fn declared_paths(dockerfile: &str) -> StagePaths {
    let lines: Vec<_> =
        dockerfile.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#')).collect();
    let (mut stages, mut stage, mut paths) = (BTreeMap::new(), String::new(), StagePaths::default());
    for line in lines.join("\n").replace("\\\n", " ").lines() {
        let Some((instruction, arguments)) = line.split_once(char::is_whitespace) else { continue };
        let words: Vec<String> = serde_json::from_str(arguments).unwrap_or_else(|_| {
            arguments.split_whitespace().map(|word| word.trim_matches(['"', '\'', ']']).to_owned()).collect()
        });
        let last_path = words.last().map(|path| match path.starts_with('/') {
            true => path.clone(),
            false => format!("{}/{}", paths.working_dir.trim_end_matches('/'), path.trim_start_matches("./")),
        });
        match instruction.to_ascii_uppercase().as_str() {
            "FROM" => {
                let mut words =
                    words.iter().filter(|word| !word.starts_with("--")).map(|word| word.to_lowercase());
                stages.insert(stage, paths);
                paths = words.next().and_then(|base| stages.get(&base).cloned()).unwrap_or_default();
                stage = words.nth(1).unwrap_or_default();
            }
            "VOLUME" => paths.volumes.extend(words.iter().map(|path| path.trim_end_matches('/').to_owned())),
            "WORKDIR" => paths.working_dir = last_path.unwrap_or_default(),
            "COPY" | "ADD" => paths.copied.extend(last_path),
            _ => {}
        }
    }
    paths
}

/// Returns the sections of temps.toml for `paths`, and adds notes about them.
pub(super) fn sections(paths: &StagePaths, notes: &mut Vec<String>) -> String {
    let (mut volumes, mut disposable) = (BTreeMap::new(), Vec::new());
    for path in &paths.volumes {
        let is_valid = printable_path(path) == *path
            && file::parse(&format!("[volumes]\ndata = \"{path}\""), "production").is_ok();
        if !is_valid {
            notes.push(format!(
                "add the path of `VOLUME {path}` to [volumes], or its data does not outlast a deployment"
            ));
        } else if is_temporary(path) {
            disposable.push(path.as_str());
        } else if paths.copied.iter().any(|target| is_within(target, path)) {
            notes.push(format!(
                "the Dockerfile copies files into `VOLUME {path}`, and a volume there would hide those of later releases; add the directories with data to [volumes]"
            ));
        } else {
            let mut name = suggest_name(path);
            if volumes.contains_key(&name) {
                name = format!("{name}-{}", volumes.len() + 1);
            }
            volumes.insert(name, path);
        }
    }
    let mut text = String::new();
    if !volumes.is_empty() {
        text.push_str("\n[volumes]  # from VOLUME in the Dockerfile\n");
        text.extend(volumes.iter().map(|(name, path)| format!("{name} = \"{path}\"\n")));
        notes.push("during a deployment, the old and the new instance use the volumes at once; if they must not, set `exclusive = true`".to_owned());
    }
    if !disposable.is_empty() {
        text.push_str(&format!("\n[storage]\ndisposable = {}\n", toml::Value::from(disposable)));
    }
    text
}

/// Many Dockerfiles for Java have `VOLUME /tmp`, which is no reason to tie an application to one machine.
pub(super) fn is_temporary(path: &str) -> bool {
    ["/tmp", "/var/tmp", "/run", "/var/run", "/var/cache"].iter().any(|directory| is_within(path, directory))
}

#[cfg(test)]
mod tests {
    use crate::init::{InitOptions, draft};
    use crate::{Directory, file};

    #[test]
    fn init_gives_each_volume_of_the_last_stage_a_name() {
        let cases: [(&str, &[&str], u32); 7] = [
            ("FROM a\nWORKDIR /app\nCOPY . .\nVOLUME /app /app/data", &["/app/data"], 1),
            ("FROM a\r\nvolume /srv/state/\r\n", &["/srv/state"], 1),
            ("FROM a\nVOLUME [\"/data1\", \\\n# note\n \"/data2\"]", &["/data1", "/data2"], 1),
            ("FROM a AS Base\nVOLUME /a\nFROM b\nVOLUME /b\nFROM --platform=c base", &["/a"], 1),
            ("FROM a AS build\nVOLUME /a\nFROM b", &[], 2),
            ("FROM a\nVOLUME /tmp", &[], 2),
            ("FROM a\nVOLUME $HOME /proc/a relative", &[], 1),
        ];
        for (dockerfile, paths, instances) in cases {
            let root = tempfile::tempdir().unwrap();
            std::fs::write(root.path().join("Dockerfile"), dockerfile).unwrap();
            let options = InitOptions { project: Some("shop"), ..InitOptions::default() };
            let text = draft(&Directory::local(root.path()), options).unwrap().text;
            let spec = file::parse(&text, "production").unwrap().spec;
            assert_eq!(Vec::from_iter(spec.volumes.values()), paths, "{text}");
            assert_eq!(spec.processes["web"].instances, instances, "{text}");
        }
    }
}
