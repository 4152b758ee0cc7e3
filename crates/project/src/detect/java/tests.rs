use crate::Directory;
use crate::detect::scan;
use crate::detect::tests::{decision, detect_error, detect_from_files, dockerfile_body};

type Files<'a> = &'a [(&'a str, &'a str)];

const SPRING: (&str, &str) = ("pom.xml", "spring-boot");
const WRAPPER: &str = "gradle/wrapper/gradle-wrapper.properties";

#[test]
fn builds_and_starts_the_application() {
    let parent = ("pom.xml", "spring-boot <packaging>pom</packaging>");
    let cases: [(Files<'_>, &[&str]); 11] = [
        (
            &[SPRING],
            &[
                "maven:3-eclipse-temurin-21",
                "mvn -B -DskipTests package",
                "SERVER_PORT=$PORT",
                "java -jar app.jar",
            ],
        ),
        (
            &[SPRING, ("mvnw", ""), (".mvn/wrapper/maven-wrapper.properties", "")],
            &["temurin:21-jdk", "sh ./mvnw"],
        ),
        (
            &[SPRING, ("Procfile", "web: java -jar target/a-1.jar")],
            &["cp -r target/. /out/target/", "exec java -jar target/a-1.jar"],
        ),
        (&[SPRING, ("infra/pom.xml", "")], &["-DskipTests package"]),
        (&[("pom.xml", "spring-boot <target>1.8</target>")], &["temurin:21-jre"]),
        (&[("pom.xml", "spring-boot <target>25</target>")], &["temurin:25-jre"]),
        (&[("pom.xml", "quarkus")], &["cp -r target/quarkus-app /out"]),
        (&[("build.gradle.kts", "id(\"io.ktor.plugin\")")], &["gradle:jdk21", "installDist", "bin/run\"]"]),
        (
            &[("settings.gradle", ""), ("app/build.gradle", "id 'application'")],
            &["-p app installDist", "app/build/install"],
        ),
        (
            &[parent, ("lib/pom.xml", ""), ("web/pom.xml", "spring-boot-maven-plugin")],
            &["-pl web -am", "web/target/*"],
        ),
        (
            &[("pom.xml", ""), ("temps.toml", "[build]\ncommand = \"make\"\noutput = \"a.jar\"")],
            &["RUN make\n", "cp a.jar /out/app.jar"],
        ),
    ];
    for (files, parts) in cases {
        let text = dockerfile_body(files);
        assert!(parts.iter().all(|part| text.contains(part)), "{parts:?}: {text}");
    }
    assert_eq!(
        detect_from_files(&[SPRING])
            .excludes
            .iter()
            .filter(|path| path.contains("target"))
            .collect::<Vec<_>>(),
        ["target"]
    );
    let excludes = detect_from_files(&[("build.gradle", "application")]).excludes;
    assert_eq!(Vec::from_iter(excludes.iter().filter(|path| path.contains("build"))), ["build"]);
    let several = detect_error(&[parent, ("a/pom.xml", ""), ("b/pom.xml", "")]);
    assert_eq!(several.to_string(), "this build has several applications: a, b");
    assert!(detect_error(&[("pom.xml", "<!-- spring-boot -->")]).to_string().contains("start command"));
}

#[test]
fn chooses_java_versions() {
    for (line, file, runtime, tool) in [
        ("sourceCompatibility = JavaVersion.VERSION_1_8", ("a", ""), 8, 8),
        ("", (WRAPPER, "distributionUrl=x/gradle-7.6-bin.zip"), 17, 17),
        ("jvmToolchain(11)", (WRAPPER, "distributionUrl=x/gradle-9.1.0-bin.zip"), 11, 21),
        ("JavaLanguageVersion.of(project.jdk)", ("gradle.properties", "jdk=25"), 25, 25),
        ("jvmToolchain(21)", ("system.properties", "java.runtime.version = 1.8"), 8, 8),
        ("jvmToolchain(21)", (".java-version", "17.0.2"), 17, 17),
        ("", (".sdkmanrc", "java=17.0.9-tem"), 17, 17),
        ("", (".tool-versions", "java temurin-25.0.1"), 25, 25),
    ] {
        let text = format!("application\n{line}");
        let files = [("build.gradle", text.as_str()), file];
        assert_eq!(decision(&files, "runtime"), format!("Java {runtime}"), "{files:?}");
        assert_eq!(decision(&files, "package manager"), format!("Gradle on Java {tool}"), "{files:?}");
    }
}

#[test]
fn explains_an_ignore_file_that_includes_only_build_output() {
    let root = tempfile::tempdir().unwrap();
    std::fs::write(root.path().join("pom.xml"), "quarkus").unwrap();
    std::fs::write(root.path().join(".dockerignore"), "*\n!target/quarkus-app/*\n").unwrap();
    let error = super::Project::read(&scan(&Directory::local(root.path()))).err().unwrap();
    assert!(error.help[0].contains("`*`, from .dockerignore"), "{error:?}");
}
