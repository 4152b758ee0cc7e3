//! Java and Kotlin: one archive with everything that it needs, made by Maven or Gradle.

use super::version::plain;
use super::write::Script;
use super::{Detected, PORT, Tree, Unclear, Wanted, no_start, procfile};
use crate::file::Language;

/// The version where the project names none: one with long-term support.
const USUAL: &str = "21";
/// The archives that a build leaves beside the one that runs.
const OTHERS: &str = "-e '-sources.jar' -e '-javadoc.jar' -e '-plain.jar' -e '/original-'";

/// What makes the archive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Tool {
    Maven,
    Gradle,
}

/// What of the build runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Made {
    /// One archive.
    Archive,
    /// A directory of Quarkus.
    Quarkus,
    /// A directory with a start script, by Gradle's plugin `application`.
    Installation,
}

pub(super) fn detect(wanted: Wanted<'_>) -> Result<Detected, Unclear> {
    let tree = wanted.tree;
    let gradle = ["build.gradle.kts", "build.gradle"].into_iter().find(|file| tree.has(file));
    let (tool, file) = match (tree.has("pom.xml"), gradle) {
        (true, _) => (Tool::Maven, "pom.xml"),
        (false, Some(file)) => (Tool::Gradle, file),
        (false, None) => {
            return Err(Unclear::new(
                "a Java project has a pom.xml or a build.gradle at the top of its directory, and there is neither",
            ));
        }
    };
    let text = tree.text(file);
    let made = made(tool, text).or_else(|| wanted.has_commands.then_some(Made::Archive)).ok_or_else(|| {
        no_start(
            Language::Java,
            "Spring Boot, Quarkus, Micronaut, a plugin that packs everything into one archive (shade, assembly, shadow), or Gradle's plugin `application`",
        )
    })?;
    let version = version(tree, text);
    let word = if tool == Tool::Maven { "Maven" } else { "Gradle" };
    let seen = format!("{file}, Java {version}, {word}");
    let notes = procfile::note(tree).into_iter().collect();
    Ok(Detected {
        language: Language::Java,
        dockerfile: dockerfile(tree, (&seen, &version), tool, made, wanted),
        seen,
        port: PORT,
        port_is_fixed: false,
        left_out: ["**/target", "**/build", "**/.gradle", "**/.env"].map(str::to_owned).into(),
        notes,
    })
}

/// What of the build can run by itself, as far as its file says so.
fn made(tool: Tool, text: &str) -> Option<Made> {
    let has = |words: &[&str]| words.iter().any(|word| text.contains(word));
    if has(&["quarkus"]) {
        return Some(Made::Quarkus);
    }
    let one = [
        "spring-boot",
        "springframework.boot",
        "maven-shade-plugin",
        "jar-with-dependencies",
        "shadow",
        "micronaut",
    ];
    if has(&one) {
        return Some(Made::Archive);
    }
    let installs = ["application", "\"application\"", "'application'"];
    let is_application = || {
        text.lines().map(str::trim).any(|line| {
            installs.contains(&line)
                || line.contains("id(\"application\")")
                || line.contains("id 'application'")
                || line.contains("plugin: 'application'")
        })
    };
    (tool == Tool::Gradle && is_application()).then_some(Made::Installation)
}

/// The major version, from wherever projects write it.
fn version(tree: &Tree, text: &str) -> String {
    let major = |text: &str| {
        let text = text.trim().trim_matches(['"', '\'']).trim_start_matches("1.");
        let end = text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len());
        plain(&text[..end]).filter(|number| (1..=2).contains(&number.len())).map(str::to_owned)
    };
    let of_file = tree.first_line(".java-version").and_then(major);
    let properties = tree
        .text("system.properties")
        .lines()
        .find_map(|line| line.trim().strip_prefix("java.runtime.version="));
    let keys = [
        "<java.version>",
        "<maven.compiler.release>",
        "<release>",
        "<maven.compiler.target>",
        "<maven.compiler.source>",
        "JavaLanguageVersion.of(",
        "jvmToolchain(",
        "JavaVersion.VERSION_",
        "sourceCompatibility = ",
    ];
    let in_text = || keys.iter().find_map(|key| major(text.split_once(key)?.1));
    of_file.or_else(|| properties.and_then(major)).or_else(in_text).unwrap_or_else(|| USUAL.to_owned())
}

fn dockerfile(
    tree: &Tree,
    (seen, version): (&str, &str),
    tool: Tool,
    made: Made,
    wanted: Wanted<'_>,
) -> String {
    let mut out = Script::new(seen, wanted.options);
    let (wrapper, image, command, cache, archives) = match tool {
        Tool::Maven => (
            "mvnw",
            format!("maven:3-eclipse-temurin-{version}"),
            "-B -DskipTests package",
            "/root/.m2",
            "target",
        ),
        Tool::Gradle => (
            "gradlew",
            format!("gradle:jdk{version}"),
            if made == Made::Installation { "--no-daemon installDist" } else { "--no-daemon assemble" },
            "/root/.gradle",
            "build/libs",
        ),
    };
    // A project's own script fetches the version of the tool that the project wants.
    let (image, program) = match (tree.has(wrapper), tool) {
        (true, _) => (format!("eclipse-temurin:{version}-jdk"), format!("sh ./{wrapper}")),
        (false, Tool::Maven) => (image, "mvn".to_owned()),
        (false, Tool::Gradle) => (image, "gradle".to_owned()),
    };
    out.from(&image, Some("build"))
        .line("WORKDIR /src")
        .env(&[("GRADLE_USER_HOME", "/root/.gradle")])
        .line("COPY . .");
    let take = match made {
        Made::Archive => format!(
            "mkdir -p /out && cp \"$(ls -S {archives}/*.jar | grep -v {OTHERS} | head -n 1)\" /out/app.jar"
        ),
        Made::Quarkus => {
            let place = if tool == Tool::Maven { "target" } else { "build" };
            format!("cp -r {place}/quarkus-app /out && mv /out/quarkus-run.jar /out/app.jar")
        }
        Made::Installation => "cp -r build/install/* /out && mv \"$(ls /out/bin/* | grep -v '\\.bat$' | head -n 1)\" /out/bin/run".to_owned(),
    };
    out.cached(&[cache], format!("{program} {command} && {take}"));
    let port = PORT.to_string();
    out.from(&format!("eclipse-temurin:{version}-jre"), None)
        .env(&[("PORT", &port), ("JAVA_TOOL_OPTIONS", "-XX:MaxRAMPercentage=75")])
        .user(wanted.volumes)
        .line("WORKDIR /app")
        .line("COPY --from=build /out ./")
        .line("USER app")
        .expose();
    // Each framework has a variable of its own for the port.
    let ports = "SERVER_PORT=$PORT QUARKUS_HTTP_PORT=$PORT MICRONAUT_SERVER_PORT=$PORT";
    match (procfile::web(tree), made) {
        (Some(line), _) => out.shell(line),
        (None, Made::Installation) => out.shell(&format!("{ports} bin/run")),
        (None, Made::Archive | Made::Quarkus) => out.shell(&format!("{ports} java -jar app.jar")),
    };
    out.text()
}
