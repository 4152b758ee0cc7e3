//! Runs the Temps binary in a container. The container's image is empty: the binary and its libraries are bind-mounted.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

use bollard::models::Mount;

use crate::runtime::docker::defaults::read_only_mount;

/// Name and tag of the empty image, shared by all clusters that use the engine.
pub(in crate::runtime::docker) const EMPTY_IMAGE: &str = "temps-names:1";
/// Mount points inside the helper container.
const PROGRAM_PATH: &str = "/temps";
const LIBRARY_DIR: &str = "/lib";

#[derive(Clone, Debug)]
pub(in crate::runtime::docker) struct OwnProgram {
    program: PathBuf,
    /// Directories that contain the program's shared libraries.
    library_dirs: Vec<PathBuf>,
    /// The dynamic loader's path in the container; `None` for a static binary.
    loader: Option<String>,
}

impl OwnProgram {
    pub(in crate::runtime::docker) fn find() -> io::Result<Self> {
        let program = std::env::current_exe()?;
        let files = mapped_libraries(&std::fs::read_to_string("/proc/self/maps")?, &program);
        let mut library_dirs: Vec<PathBuf> = Vec::new();
        let mut loader = None;
        for file in &files {
            let (Some(parent), Some(name)) = (file.parent(), file.file_name()) else { continue };
            let index = library_dirs.iter().position(|known_dir| known_dir == parent).unwrap_or_else(|| {
                library_dirs.push(parent.to_owned());
                library_dirs.len() - 1
            });
            let name = name.to_string_lossy();
            if name.starts_with("ld-") || name.starts_with("ld.") {
                loader = Some(format!("{LIBRARY_DIR}/{index}/{name}"));
            }
        }
        Ok(Self { program, library_dirs, loader })
    }

    pub(in crate::runtime::docker) fn command(&self, arguments: &[&str]) -> Vec<String> {
        let mut argv = Vec::new();
        if let Some(loader) = &self.loader {
            let library_dirs: Vec<_> =
                (0..self.library_dirs.len()).map(|n| format!("{LIBRARY_DIR}/{n}")).collect();
            argv.extend([loader.clone(), "--library-path".to_owned(), library_dirs.join(":")]);
        }
        argv.push(PROGRAM_PATH.to_owned());
        argv.extend(arguments.iter().map(|argument| (*argument).to_owned()));
        argv
    }

    /// Returns the mounts for the Temps binary and its shared libraries, followed by `extra_mount`.
    pub(in crate::runtime::docker) fn mounts(&self, extra_mount: Option<Mount>) -> Vec<Mount> {
        let libraries = self
            .library_dirs
            .iter()
            .enumerate()
            .map(|(n, path)| read_only_mount(path, &format!("{LIBRARY_DIR}/{n}")));
        libraries.chain([read_only_mount(&self.program, PROGRAM_PATH)]).chain(extra_mount).collect()
    }
}

/// Returns the executable file mappings in `/proc/<pid>/maps`, except for the program itself.
fn mapped_libraries(maps: &str, program: &Path) -> BTreeSet<PathBuf> {
    let parse_line = |line: &str| {
        let mut fields = line.split_whitespace();
        let is_executable = fields.nth(1).is_some_and(|permissions| permissions.contains('x'));
        let path = PathBuf::from(fields.nth(3)?);
        (is_executable && path.is_absolute() && path != program).then_some(path)
    };
    maps.lines().filter_map(parse_line).collect()
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::mapped_libraries;

    #[test]
    fn libraries_are_the_executable_mappings() {
        let proc_maps = "\
55d0-55d1 r-xp 00001000 08:01 77 /usr/bin/temps
7f00-7f01 r--p 00000000 08:01 78 /usr/lib/libc.so.6
7f01-7f02 r-xp 00001000 08:01 78 /usr/lib/libc.so.6
7f02-7f03 r--p 00000000 08:01 79 /usr/share/locale/C
7f04-7f05 r-xp 00000000 00:00 0 [vdso]
7f05-7f06 r-xp 00001000 08:01 80 /usr/lib/ld-linux-x86-64.so.2
7f06-7f07 rwxp 00000000 00:00 0
";
        let libraries = mapped_libraries(proc_maps, Path::new("/usr/bin/temps"));
        let libraries: Vec<_> = libraries.iter().filter_map(|path| path.to_str()).collect();
        assert_eq!(libraries, ["/usr/lib/ld-linux-x86-64.so.2", "/usr/lib/libc.so.6"]);
    }
}
