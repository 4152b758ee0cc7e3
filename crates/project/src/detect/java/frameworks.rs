//! The table of Java frameworks and packaging plugins. The first matching row wins.

use super::project::Tool;

/// The runnable output of the build.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Output {
    /// A single executable archive.
    Jar,
    /// A `quarkus-app` directory, or an executable archive.
    Quarkus,
    /// A directory with a start script, created by Gradle's `application` plugin.
    Distribution,
}

pub(super) struct Framework {
    pub(super) name: &'static str,
    /// Texts in a `pom.xml`, any of which identifies the framework.
    maven: &'static [&'static str],
    /// The same for a Gradle build file, whose lines are compared without spaces, quotes and parentheses.
    gradle: &'static [&'static str],
    pub(super) gradle_task: &'static str,
    pub(super) output: Output,
}

const fn jar(
    name: &'static str,
    maven: &'static [&'static str],
    gradle: &'static [&'static str],
) -> Framework {
    Framework { name, maven, gradle, gradle_task: "assemble", output: Output::Jar }
}

const fn distribution(name: &'static str, gradle: &'static [&'static str]) -> Framework {
    Framework { name, maven: &[], gradle, gradle_task: "installDist", output: Output::Distribution }
}

const FRAMEWORKS: [Framework; 9] = [
    Framework { output: Output::Quarkus, ..jar("Quarkus", &["quarkus"], &["quarkus"]) },
    jar("Spring Boot", &["spring-boot"], &["spring-boot", "springframework.boot", "plugins.spring.boot"]),
    Framework {
        gradle_task: "shadowJar",
        ..jar("Shadow plugin", &[], &["johnrengelman.shadow", "gradleup.shadow", "plugins.shadow"])
    },
    jar("a jar with dependencies", &["maven-shade-plugin", "jar-with-dependencies"], &["shadow"]),
    jar("Micronaut", &["micronaut"], &[]),
    distribution("Micronaut", &["micronaut.application"]),
    distribution("Ktor", &["io.ktor.plugin", "plugins.ktor"]),
    distribution(
        "application plugin",
        &["\napplication\n", "\napplication{", "{application}", "idapplication", "plugin:application"],
    ),
    jar("a jar with a main class", &["<manifest>"], &["Main-Class"]),
];

/// Returns the framework that a build file uses.
pub(super) fn find(tool: Tool, text: &str) -> Option<&'static Framework> {
    let text = format!("\n{}\n", text.replace([' ', '\t', '"', '\'', '(', ')'], ""));
    FRAMEWORKS.iter().find(|row| {
        let signs = if tool == Tool::Maven { row.maven } else { row.gradle };
        signs.iter().any(|sign| text.contains(sign))
    })
}
