//! Finds the paths whose data must outlast a deployment: declared volumes, SQLite files and uploads.

use temps_core::container_data::{is_disposable, is_within, suggest_name};

use super::connection::Connection;
use super::paths::{evaluate, hides_code};
use super::{Findings, Store, database};
use crate::build_plan::BuildPlan;
use crate::dockerfile::resolve;
use crate::needs::code::{self, file_name, parent};
use crate::needs::project::Clue::{self, Code, Package};
use crate::needs::project::Project;
use crate::needs::variables::Variable;
use crate::needs::{Need, Remedy};
use crate::pattern::{Pattern, capture, capture_all, is_match};

/// The directory to use for data that the application would by default write into its source directory.
const DATA_DIRECTORY: &str = "/data";
const MAX_VOLUMES: usize = 16;
/// Temporary directories, which get no volume. Many Dockerfiles for Java have `VOLUME /tmp`, and a volume
/// there would needlessly tie the application to one machine.
const TEMPORARY_PATH: Pattern = r"^(/var)?/(tmp|run|cache)(/[^/]+)?$";
/// Mount paths from other platforms' files that hold no user data: logs, caches, build output, single files.
const REPLACEABLE_PATH: Pattern = r"(?i)/(logs?|\.?cache|certs?|ssl|migrations|custom|localtime|timezone)(/|$)|(static[\w-]*|assets|public)$|\w\.\w+$|/\.env";
const SQLITE_FILE: Pattern = r"\.(db|sqlite3?|db3)(\?.*)?$";
/// The prefix that each package expects in the URL of a SQLite file.
const SQLITE_SCHEMES: [(Pattern, &str); 3] = [
    (r"libsql|prisma", "file:"),
    (r"^aiosqlite$", "sqlite+aiosqlite:///"),
    (r"django|sqlalchemy|sqlmodel", "sqlite:///"),
];
const SQLITE_NAME: Pattern = r"(^|_)(DB|DATABASE|SQLITE3?)_(\w+_)?(PATH|FILE|FILE_?NAME|LOCATION|STORAGE)$";
const DATA_DIRECTORY_NAME: Pattern =
    r"^([A-Z]+_)?(DATA|DB|DATABASE|INSTANCE)_?(DIR|DIRECTORY|FOLDER|ROOT)$|^([A-Z]+_)?(DATA_PATH|PATH_DATA)$";
/// Matches a path expression that is based on a data directory variable, such as `DATA_DIR`.
const IN_DATA_DIRECTORY: Pattern = r"(?i)(data|db|database|instance)_?(dir|folder|root)|data_?path|path_data";
const UPLOADS_NAME: Pattern =
    r"(^|_)(UPLOADS?|MEDIA|ATTACHMENTS?|STORAGE|FILES|AVATARS?)_(DIR|DIRECTORY|FOLDER|ROOT|PATH|LOCATION)$";
const RECEIVES_FILES: Pattern = r"\b(File|Image)Field\(|request\.(files|FILES)|\bUploadFile\b|multer|busboy|formidable|[mM]ultipart|fileupload|request\.files?\(|\bwriteFile|wagtail\.images|staticDir";
/// Patterns for the code that precedes the path of the upload directory.
const UPLOADS_SETTINGS: [Pattern; 4] = [
    r"(?:\b(?:root|location): |\.move\()(?:app|Application)\.",
    r#"(?i)\b(?:MEDIA_ROOT|\w*UPLOAD\w*(?:FOLDER|DIR|PATH|DEST))["'\]]* *= *"#,
    r"multer\(\{\s*dest: *|\bstaticDir: *|\bdestination[:(][^{;]*[{>]\s*\w+\(null, *",
    r"\b(?:picture|image|photo|avatar)_path *= *",
];
/// Frameworks that keep uploads in a directory of their own.
const FRAMEWORK_UPLOADS: [(&[Clue], &str); 3] = [
    (&[Package(r"^@strapi/strapi$")], "public/uploads"),
    (
        &[
            Package(r"^rails$"),
            Code(r"active_storage\.service = :local"),
            Code(r"has_(one|many)_attached|has_rich_text"),
        ],
        "storage",
    ),
    (&[Package(r"^laravel/framework$"), Code(r"->store(As|Publicly)?\(|Storage::.*put")], "storage/app"),
];

pub(super) fn check(project: &Project<'_>, findings: &mut Findings) {
    if matches!(project.input.plan, BuildPlan::Bundle) {
        return;
    }
    check_declared_volumes(project, findings);
    check_platform_mounts(project, findings);
    for target in project.input.file.build.symlinks.values().take(MAX_VOLUMES) {
        if is_match(SQLITE_FILE, target) {
            add_with_volume(project, findings, sqlite_need("[build.symlinks]"), "data", parent(target));
        }
    }
    let uses_sqlite = findings.store == Some(Store::Sqlite);
    let receives_files = project.has_code(RECEIVES_FILES);
    let data_directory =
        path_variables(project).filter(is_used).find(|variable| variable.is_named(DATA_DIRECTORY_NAME));
    if let Some(variable) = data_directory.filter(|_| uses_sqlite || receives_files) {
        keep_directory(project, findings, "data", variable);
    }
    if uses_sqlite {
        check_sqlite(project, findings, data_directory);
    }
    check_start_command(project, findings);
    let has_bucket = project.variables.keys().any(|name| name.contains("BUCKET") && project.is_set(name));
    if has_bucket {
        return;
    }
    match path_variables(project).filter(is_used).find(|variable| variable.is_named(UPLOADS_NAME)) {
        Some(variable) if receives_files => keep_directory(project, findings, "uploads", variable),
        _ => keep_fixed_uploads(project, findings),
    }
}

fn check_sqlite(project: &Project<'_>, findings: &mut Findings, data_directory: Option<&Variable<'_>>) {
    let connection = Connection::find(project, &database::NAMING);
    let is_file = |variable: &&Variable<'_>| variable.is_named(SQLITE_NAME) || names_sqlite_file(variable);
    // Skip the database URL variables if a PostgreSQL driver is present, as they are probably not for SQLite.
    let urls = connection.urls.iter().copied().filter(|_| !project.has_package(r"^(pg|postgres|rails)$"));
    let candidates = path_variables(project).filter(is_file).chain(urls);
    let variable = candidates.min_by_key(|variable| {
        (variable.reads.is_empty(), !is_used(variable), variable.is_named(r"DEV|SESSION|SYNC"))
    });
    let is_elsewhere =
        connection.addresses().any(|address| project.input.cluster_variables.contains(&address.name));
    // For Django, ignore a variable that only an example file lists, because the settings may not read it.
    match variable.filter(|variable| is_used(variable) || project.django.is_none()) {
        _ if is_elsewhere => {}
        Some(variable) if data_directory.is_some() && variable.is_read_like(IN_DATA_DIRECTORY) => {}
        Some(variable) => keep_sqlite_by_variable(project, findings, variable),
        None => keep_fixed_sqlite(project, findings),
    }
}

/// Returns the variables that may hold a path to user data.
fn path_variables<'a>(project: &'a Project<'a>) -> impl Iterator<Item = &'a Variable<'a>> {
    let other_purpose = r"(^|_)(TE?MP|CACHE|LOGS?|BACKUPS?|GEOIP\w*|MIGRATIONS?)_|^(POSTGRES|PG|REDIS)";
    project
        .variables
        .values()
        .filter(move |variable| !variable.is_third_party() && !variable.is_named(other_purpose))
}

fn is_used(variable: &&Variable<'_>) -> bool {
    !variable.reads.is_empty() || variable.image_value.is_some()
}

pub(super) fn check_declared_volumes(project: &Project<'_>, findings: &mut Findings) {
    let declared = project.dockerfile.image.volumes.iter().take(MAX_VOLUMES);
    let open = declared.filter(|path| {
        !is_disposable(&project.spec.disposable, path)
            && !project.spec.volumes.values().any(|volume| volume == *path)
    });
    let (disposable, lasting): (Vec<_>, Vec<_>) = open
        .cloned()
        .partition(|path| is_match(TEMPORARY_PATH, path) || is_match(r"/(static\w*|logs?)$", path));
    for path in lasting {
        let need = Need::new("volumes", format!("a volume for {path}"), "VOLUME in the Dockerfile");
        findings.add(if !is_match(r"^/[\w./-]+$", &path) || is_match(r"^/(proc|sys|dev)/", &path) {
            need.advise("add its path to [volumes], or its data does not outlast a deployment")
        } else if hides_code(project, &path) {
            need.advise("a volume there would hide the files of later releases; add the directories with data to [volumes]")
        } else {
            need.with([new_volume(project, findings, &suggest_name(&path), &path)])
        });
    }
    if !disposable.is_empty() {
        let need = Need::new("disposable", "no copies of temporary files", "VOLUME in the Dockerfile");
        findings.add(need.with([Remedy::set("storage", "disposable", disposable).waiting_for(None)]));
    }
}

/// Proposes a volume for each mount in another platform's files, plus the variables that point into it.
fn check_platform_mounts(project: &Project<'_>, findings: &mut Findings) {
    for mount in project.platforms.mounts.iter().take(MAX_VOLUMES).filter(|_| project.spec.volumes.is_empty())
    {
        let path = &mount.value;
        let leads_there = |value: &str| is_within(&location(project, value), path) && value.contains('/');
        let stated = project.platforms.variables.iter().filter(|(name, stated)| {
            stated.path == mount.path
                && leads_there(&stated.value)
                && !findings.claimed.contains(name)
                && !project.is_set(name)
                && project.dockerfile.image.variables.get(name) != Some(&stated.value)
        });
        let (databases, others): (Vec<_>, Vec<_>) =
            stated.partition(|(_, stated)| is_match(SQLITE_FILE, &stated.value));
        let is_unused = findings.store != Some(Store::Sqlite)
            && others.is_empty()
            && (!databases.is_empty() || is_match(r"/(db|sqlite)$", path));
        let settings: Vec<_> = databases
            .iter()
            .chain(&others)
            .map(|(name, stated)| Remedy::set("env", name, &*stated.value))
            .collect();
        // With a generated image, propose the volume only if a variable points into it. Without such a
        // variable, the mount path is meaningful only in the other platform's image.
        let applies = project.own_dockerfile().is_some() || !settings.is_empty();
        if applies
            && !is_unused
            && !is_match(TEMPORARY_PATH, path)
            && !is_match(REPLACEABLE_PATH, path)
            && !hides_code(project, path)
        {
            let need = Need::new("volumes", format!("a volume for {path}"), mount.path);
            add_with_volume(project, findings, need.with(settings), &suggest_name(path), path);
        }
    }
}

/// Reports a start command whose `mkdir` would fail because a volume is already mounted at that path.
fn check_start_command(project: &Project<'_>, findings: &mut Findings) {
    let command = &project.dockerfile.image.command;
    if project.spec.processes.get("web").is_some_and(|web| web.command.is_empty())
        && capture(r"^mkdir ([\w./]+) &&", command)
            .is_some_and(|path| is_kept(project, findings, &location(project, path)))
    {
        let need = Need::new(
            "volumes",
            "a start command that accepts an existing directory",
            "CMD in the Dockerfile",
        );
        findings.add(need.with([Remedy::set(
            "processes.web",
            "command",
            command.replacen("mkdir", "mkdir -p", 1),
        )]));
    }
}

fn names_sqlite_file(variable: &Variable<'_>) -> bool {
    let mut fallbacks = variable.reads.iter().filter_map(|read| read.fallback.as_deref());
    variable.sample_like(SQLITE_FILE).is_some_and(|value| !value.contains("backends."))
        || fallbacks.any(|text| is_match(r#"\.(db|sqlite3?)["'`]"#, text) && !text.contains("backends."))
}

/// Returns the absolute path in the image for a value such as `./data` or `sqlite:////data/app.db`.
fn location(project: &Project<'_>, value: &str) -> String {
    let path = capture(r"^(?:sqlite[\w+]*:/{0,3}|file:)?([^?]*)", value).unwrap_or_default();
    resolve(&project.dockerfile.image.working_dir, path)
}

/// Returns the path that the application currently uses for `variable`.
fn current_path(project: &Project<'_>, variable: &Variable<'_>) -> Option<String> {
    let configured =
        project.spec.variables.get(&variable.name).map(|value| &value.0).or(variable.image_value.as_ref());
    let default =
        || variable.reads.iter().find_map(|read| evaluate(project, &read.place, read.fallback.as_ref()?));
    configured.map(|value| location(project, value)).or_else(default)
}

fn is_settled(project: &Project<'_>, findings: &Findings, variable: &Variable<'_>) -> bool {
    // If the variable is set in the cluster, its value is unknown. Assume that it points into a volume.
    let may_be_on_volume =
        project.input.cluster_variables.contains(&variable.name) && !project.spec.volumes.is_empty();
    may_be_on_volume
        || findings.claimed.contains(&variable.name)
        || current_path(project, variable).is_some_and(|path| is_kept(project, findings, &path))
}

/// Returns a remedy that sets `variable` to `value` explicitly, so that the data goes to the volume even if
/// Temps detected the variable's default incorrectly.
fn pin(project: &Project<'_>, variable: &Variable<'_>, value: &str) -> Option<Remedy> {
    // Do not set a variable that JavaScript passes to `join`, which would append the absolute path to another
    // directory.
    let is_appended = variable.is_read_like(r"join\([^,]+,\s*(process\.)?env\.")
        || variable.reads.iter().any(|read| {
            let text = project.tree.text(&read.place);
            let appended = capture_all(r"join\((?:process\.cwd\(\)|__dirname), (\w+)", text);
            capture(r"const (\w+) =", &read.statement).is_some_and(|name| appended.contains(&name))
                && !is_match(r"isAbsolute|startsWith\(./", text)
        });
    (!is_appended && variable.image_value.as_deref() != Some(value)).then(|| variable.set_to(value))
}

fn keep_directory(project: &Project<'_>, findings: &mut Findings, name: &str, variable: &Variable<'_>) {
    if is_settled(project, findings, variable) {
        return;
    }
    let example = || variable.public_sample_like(r"^[\w./-]+$").map(|value| location(project, value));
    let path = current_path(project, variable).or_else(example).filter(|path| can_be_volume(project, path));
    let path = path.unwrap_or(format!("/{name}"));
    // Keep the example value's trailing slash, because some applications append file names directly.
    let slash = if variable.sample_like(r"/$").is_some() { "/" } else { "" };
    let need = Need::new(name, format!("a volume for its {name}"), variable.evidence());
    // Leave the variable unset if it already defaults to this path. Setting it could give a string to Python
    // code that expects a `Path`.
    let keeps_default =
        variable.is_read_like(r" / ") && current_path(project, variable).as_ref() == Some(&path);
    add_with_volume(
        project,
        findings,
        need.with(pin(project, variable, &format!("{path}{slash}")).filter(|_| !keeps_default)),
        name,
        &path,
    );
}

fn keep_sqlite_by_variable(project: &Project<'_>, findings: &mut Findings, variable: &Variable<'_>) {
    if is_settled(project, findings, variable) {
        return;
    }
    // Do not move a SQLite file that is committed to the project, because it may already contain the tables.
    // Mount the volume at its directory instead: a new volume starts with a copy of the image's files.
    let is_shipped = |path: &str| {
        project.tree.paths().any(|file| file_name(file) == file_name(path) && project.tree.is_uploaded(file))
    };
    if let Some(path) = current_path(project, variable)
        .filter(|path| is_shipped(path) || pin(project, variable, "").is_none())
    {
        return keep_sqlite_in_place(project, findings, &variable.evidence(), &path);
    }
    let path = current_path(project, variable).filter(|path| can_be_volume(project, parent(path)));
    let path = path.unwrap_or(format!("{}/database.sqlite3", data_volume(project, findings)));
    let stated_scheme =
        variable.samples().find_map(|value| capture(r"^(sqlite[\w+]*:(?:/{3})?|file:)", value));
    let known = SQLITE_SCHEMES
        .iter()
        .find(|(package, _)| variable.is_named(r"UR[LI]$") && project.has_package(package));
    let scheme = stated_scheme.or(known.map(|(_, scheme)| *scheme)).unwrap_or_default();
    let need = sqlite_need(variable.evidence()).with(pin(project, variable, &format!("{scheme}{path}")));
    add_with_volume(project, findings, need, "data", parent(&path));
}

fn keep_fixed_sqlite(project: &Project<'_>, findings: &mut Findings) {
    let mentions = project.find_all(r#"(?m)(?:[=:(]\s*)([^=\n]*[\w-]\.(?:db|sqlite3?)(?:["'`][}"']*|$))"#);
    let mentions = mentions.filter(|(_, found)| {
        !is_match(r"(?i)backends\.|django\.|test|backup|develop|^[\w.() ]*$", found.groups[0])
    });
    let mentions = mentions.filter(|(source, found)| {
        !is_match(
            r"(?i)template|legacy|old|test|sample|endsWith|download",
            code::before(&source.code, found.range.end),
        ) && !is_match(r"script|backup|export|components", source.path)
    });
    let located = mentions.take(20).find_map(|(source, found)| {
        let text = found.groups[0];
        let expression = if text.contains(['"', '\'', '`']) { text.to_owned() } else { format!("'{text}'") };
        Some((
            source.path,
            locate(project, source.path, &expression).filter(|path| is_match(SQLITE_FILE, path))?,
        ))
    });
    let Some((evidence, path)) = located else {
        let evidence = database::SQLITE.iter().find_map(|clues| project.evidence(clues)).unwrap_or_default();
        if volumes(project, findings).next().is_none() && project.spec.disposable.is_empty() {
            findings.add(sqlite_need(evidence).advise("add the directory of the database file to [volumes]"));
        }
        return;
    };
    keep_sqlite_in_place(project, findings, evidence, &path);
}

fn keep_sqlite_in_place(project: &Project<'_>, findings: &mut Findings, evidence: &str, path: &str) {
    let path = project.input.file.build.symlinks.get(path).map_or(path, String::as_str);
    if is_kept(project, findings, path) {
        return;
    }
    if can_be_volume(project, parent(path)) {
        return add_with_volume(project, findings, sqlite_need(evidence), "data", parent(path));
    }
    let directory = data_volume(project, findings);
    let link = Remedy::set("build.symlinks", path, format!("{directory}/{}", file_name(path)));
    add_with_volume(project, findings, sqlite_need(evidence).with([link]), "data", &directory);
}

/// Evaluates a path expression. Skips paths that are based on a variable for the data directory, because that
/// variable is handled separately.
fn locate(project: &Project<'_>, path: &str, expression: &str) -> Option<String> {
    let has_variable = project
        .variables
        .values()
        .any(|variable| variable.is_named(DATA_DIRECTORY_NAME) && !variable.reads.is_empty());
    evaluate(project, path, expression).filter(|_| !(has_variable && is_match(IN_DATA_DIRECTORY, expression)))
}

fn sqlite_need(evidence: impl Into<String>) -> Need {
    Need::new("sqlite", "a volume for its SQLite database, which each deployment would discard", evidence)
}

fn keep_fixed_uploads(project: &Project<'_>, findings: &mut Findings) {
    let known = FRAMEWORK_UPLOADS
        .iter()
        .find_map(|(clues, path)| Some((project.evidence(clues)?, project.image_path(path))));
    let configured = || {
        project.find(RECEIVES_FILES)?;
        UPLOADS_SETTINGS.iter().flat_map(|pattern| project.find_all(pattern).take(10)).find_map(
            |(source, found)| {
                let expression = code::statement(&source.code, found.range.end).split([';', '#']).next()?;
                Some((source.path.to_owned(), locate(project, source.path, expression)?))
            },
        )
    };
    // Without `MEDIA_ROOT`, Django stores uploads in `upload_to` under the working directory, so use that.
    let unconfigured = || {
        let (source, found) = project
            .find(r#"upload_to=["']([\w-]+)"#)
            .filter(|_| !project.has_code(r"MEDIA_ROOT|storages\."))?;
        Some((source.path.to_owned(), location(project, found.groups[0])))
    };
    let named = || {
        let mut paths = project.find_all(r#"(?:\b(?:join|resolve|Path|makedirs)\(|destination: )((?:[\w.()"']+, )*["'](?:[\w.]+/)*uploads/?["'])"#);
        let (source, found) = paths.find(|(source, _)| {
            is_match(RECEIVES_FILES, &source.code) && project.own_dockerfile().is_none()
        })?;
        Some((source.path.to_owned(), locate(project, source.path, found.groups[0])?))
    };
    let Some((evidence, path)) = known.or_else(configured).or_else(unconfigured).or_else(named) else {
        return;
    };
    let need = Need::new("uploads", "a volume for its uploads", evidence);
    if can_be_volume(project, &path) {
        add_with_volume(project, findings, need, "uploads", &path);
    } else if volumes(project, findings).next().is_none() && !is_match(TEMPORARY_PATH, &path) {
        findings.add(need.advise(format!(
            "{path} also has code; give uploads their own directory, and add that to [volumes]"
        )));
    }
}

fn can_be_volume(project: &Project<'_>, path: &str) -> bool {
    is_match(r"^/[\w./-]+$", path) && !is_match(TEMPORARY_PATH, path) && !hides_code(project, path)
}

/// Returns the name and path of each volume that exists or is proposed.
fn volumes<'a>(project: &Project<'a>, findings: &'a Findings) -> impl Iterator<Item = (&'a str, &'a str)> {
    let settings =
        findings.report.needs.iter().flat_map(Need::settings).filter(|line| line.section == "volumes");
    let proposed = settings.filter_map(|line| Some((line.key.as_str(), line.value.as_str()?)));
    project.spec.volumes.iter().map(|(name, path)| (name.as_str(), path.as_str())).chain(proposed)
}

/// Returns the directory for a SQLite file. Never picks the uploads volume, which may be served publicly.
fn data_volume(project: &Project<'_>, findings: &Findings) -> String {
    let mut paths = volumes(project, findings).map(|(_, path)| path);
    paths.find(|path| is_match(r"^(/app)?/(data|db)$", path)).unwrap_or(DATA_DIRECTORY).to_owned()
}

fn is_kept(project: &Project<'_>, findings: &Findings, path: &str) -> bool {
    is_disposable(&project.spec.disposable, path)
        || volumes(project, findings).any(|(_, volume)| is_within(path, volume))
}

/// Reports `need`, and adds a volume at `path` to its remedies. The volume is omitted if `path` is already on
/// a volume or marked disposable. If that leaves the need without a remedy, nothing is reported.
fn add_with_volume(project: &Project<'_>, findings: &mut Findings, need: Need, name: &str, path: &str) {
    let need =
        need.with((!is_kept(project, findings, path)).then(|| new_volume(project, findings, name, path)));
    if !need.remedies.is_empty() {
        findings.add(need);
    }
}

fn new_volume(project: &Project<'_>, findings: &Findings, name: &str, path: &str) -> Remedy {
    let taken: Vec<_> = volumes(project, findings).map(|(name, _)| name).collect();
    let name = if taken.contains(&name) { format!("{name}-{}", taken.len() + 1) } else { name.to_owned() };
    Remedy::set("volumes", &name, path)
}
