//! Chooses the Java version of the application, and the image that runs its build tool.

use super::project::{Project, Tool};
use crate::detect::writer::DockerfileWriter;
use crate::detect::{Report, Tree, version};

/// LTS version used if the project specifies none.
const DEFAULT_VERSION: u32 = 21;
const LTS_VERSIONS: [u32; 5] = [8, 11, 17, 21, 25];
/// Java versions, and the first Gradle version that runs on each.
const FIRST_GRADLE: [(u32, (u32, u32)); 10] = [
    (11, (5, 0)),
    (17, (7, 3)),
    (18, (7, 5)),
    (19, (7, 6)),
    (20, (8, 3)),
    (21, (8, 5)),
    (22, (8, 8)),
    (23, (8, 10)),
    (24, (8, 14)),
    (25, (9, 1)),
];
/// Texts that the version follows in a build file, in order of preference.
const VERSION_PREFIXES: [&str; 10] = [
    "<java.version>",
    "<maven.compiler.release>",
    "<release>",
    "<maven.compiler.target>",
    "<maven.compiler.source>",
    "JavaLanguageVersion.of(",
    "jvmToolchain(",
    "JavaVersion.VERSION_",
    "sourceCompatibility = ",
    "JavaVersion.toVersion(",
];
/// Texts that the version of the bytecode follows. The dependencies may need a newer Java, so this counts only
/// if the default JDK cannot write that bytecode.
const TARGET_PREFIXES: [&str; 2] = ["<jdk.version>", "<target>"];

pub(super) struct Jdk {
    /// The version that runs the application.
    pub(super) version: u32,
    /// The version that runs the build tool.
    build_version: u32,
}

impl Jdk {
    pub(super) fn choose(project: &Project<'_>, module: &str, report: &mut Report) -> Self {
        let gradle = gradle_version(project);
        let runs_gradle = |java: &u32| {
            let Some(gradle) = gradle else { return true };
            let is_too_new = FIRST_GRADLE.iter().any(|(version, first)| java >= version && gradle < *first);
            !is_too_new && (gradle.0 < 9 || *java >= 17)
        };
        let usable = LTS_VERSIONS.into_iter().rfind(|java| *java <= DEFAULT_VERSION && runs_gradle(java));
        let usable = usable.unwrap_or(DEFAULT_VERSION);
        let (version, reason) = match declared_version(project, module) {
            // There are no runtime images for the other versions before 17.
            Some((version, source)) if version < 17 => {
                (LTS_VERSIONS.into_iter().find(|lts| *lts >= version).unwrap_or(version), source)
            }
            Some(declared) => declared,
            None if usable == DEFAULT_VERSION => {
                (usable, "the default, because the project names no version")
            }
            None => (usable, "the newest LTS version on which the project's Gradle runs"),
        };
        report.decide("runtime", format!("Java {version}"), reason);
        // A Gradle that is slightly too old often works, and only a toolchain lets it compile with a newer JDK.
        let build_files = [project.build_file(module), project.build_file("")].concat();
        let has_toolchain =
            build_files.contains("JavaLanguageVersion") || build_files.contains("jvmToolchain");
        let needs_other = !runs_gradle(&version) && (version < usable || has_toolchain);
        Self { version, build_version: if needs_other { usable } else { version } }
    }

    /// Starts the build stage, and returns the command that runs the build tool.
    pub(super) fn add_build_stage(
        &self,
        out: &mut DockerfileWriter,
        project: &Project<'_>,
        report: &mut Report,
    ) -> &'static str {
        let (java, tree) = (self.build_version, project.tree);
        let has_all = |files: [&str; 2]| files.iter().all(|file| tree.is_uploaded(file));
        // The project's wrapper script downloads the required version of the build tool.
        let (image, program) = match project.tool {
            Tool::Maven if has_all(["mvnw", ".mvn/wrapper/maven-wrapper.properties"]) => {
                (format!("eclipse-temurin:{java}-jdk"), "sh ./mvnw")
            }
            Tool::Maven => (format!("maven:3-eclipse-temurin-{java}"), "mvn"),
            Tool::Gradle if has_all(["gradlew", "gradle/wrapper/gradle-wrapper.jar"]) => {
                // Older wrappers are Bash scripts.
                let needs_bash = tree.text("gradlew").starts_with("#!/usr/bin/env bash");
                (
                    format!("eclipse-temurin:{java}-jdk"),
                    if needs_bash { "bash ./gradlew" } else { "sh ./gradlew" },
                )
            }
            Tool::Gradle => (format!("gradle:jdk{java}"), "gradle"),
        };
        let reason =
            if program.contains("./") { "the project's wrapper" } else { "there is no complete wrapper" };
        report.decide("package manager", format!("{} on Java {java}", project.tool.name()), reason);
        out.from(&image, Some("build")).install_packages(&[]);
        if java != self.version {
            // Gradle looks for toolchains there.
            out.line(format!(
                "COPY --from=eclipse-temurin:{0}-jdk /opt/java/openjdk /usr/lib/jvm/temurin-{0}",
                self.version
            ));
        }
        program
    }
}

fn property<'a>(tree: &'a Tree, file: &str, key: &str) -> Option<&'a str> {
    let mut entries = tree.text(file).lines().filter_map(|line| line.split_once('='));
    entries.find(|(name, _)| name.trim() == key).map(|(_, value)| value.trim())
}

/// Returns the major and minor version of the Gradle wrapper.
fn gradle_version(project: &Project<'_>) -> Option<(u32, u32)> {
    let url = property(project.tree, "gradle/wrapper/gradle-wrapper.properties", "distributionUrl")?;
    let mut numbers = url.rsplit_once("/gradle-")?.1.split(['.', '-']).map(|part| part.parse().ok());
    (project.tool == Tool::Gradle).then_some((numbers.next()??, numbers.next()??))
}

/// Returns the major Java version and the place that declares it.
fn declared_version<'a>(project: &Project<'a>, module: &str) -> Option<(u32, &'a str)> {
    let tree = project.tree;
    let in_property = |file, key| Some((parse_major(property(tree, file, key)?)?, file));
    // These files may put a vendor first, as in `temurin-21.0.2`.
    let in_version_file = |files| {
        let (text, file) = version::declared(tree, files, &["java"])?;
        Some((text.split('-').find_map(parse_major)?, file))
    };
    let in_build_file = |text: &str| {
        VERSION_PREFIXES.iter().chain(&TARGET_PREFIXES).find_map(|prefix| {
            let value = text.split_once(prefix)?.1;
            let variable = || {
                let name = value.split([')', '\n']).next()?.trim_start_matches("project.");
                property(
                    tree,
                    "gradle.properties",
                    name.trim_end_matches(".toInt(").trim_end_matches(".toInteger("),
                )
            };
            parse_major(value)
                .or_else(|| parse_major(variable()?))
                .filter(|major| !TARGET_PREFIXES.contains(prefix) || !(8..=DEFAULT_VERSION).contains(major))
        })
    };
    let in_build = [module, ""].into_iter().find_map(|module| in_build_file(project.build_file(module)));
    let pinned = in_version_file(&[".java-version"]).filter(|_| tree.has_file(".java-version"));
    // A developer's tools may be newer than the version that the build targets.
    pinned
        .or_else(|| in_property("system.properties", "java.runtime.version"))
        .or(in_build.map(|version| (version, "the build file")))
        .or_else(|| in_property(".sdkmanrc", "java"))
        .or_else(|| in_version_file(&[]))
}

/// Parses the major version at the start of `text`. Up to Java 8, it follows `1.` or `1_`.
fn parse_major(text: &str) -> Option<u32> {
    let text = text.trim_start().trim_start_matches(['"', '\'']);
    let text = text.strip_prefix("1.").or(text.strip_prefix("1_")).unwrap_or(text);
    text.split(|c: char| !c.is_ascii_digit()).next()?.parse().ok().filter(|major| (5..100).contains(major))
}
