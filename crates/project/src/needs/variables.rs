//! The environment variables that an application reads, or that its example files list.

mod reads;

use std::collections::BTreeMap;

use super::code;
use super::platforms::Stated;
use super::project::Clue::{self, Code, Package};
use super::project::Project;
use crate::dotenv;
use crate::pattern::{Pattern, capture_all, find_all, is_match};

/// Matches env files such as `.env.example`. Never write or show their values; use them only as evidence. The
/// file may be a developer's own, with secrets and with settings that are wrong in production.
const ENV_FILE: Pattern = r"(?i)^\.env$|^([^/]+/){0,2}((\.|dot)?env[\w.-]*[._-](example|sample|template|dist|defaults?|tpl)|\.?(example|sample|template|default|dev\w*)[._-]env|\.env[.-](example|sample|docker|dev)[\w.-]*)$";
/// Matches variables that are set by Temps, another platform, the operating system or a test run.
const FOREIGN_NAME: Pattern = r"^(PORT|PATH|HOME|PWD|CI|DEV|PROD|SSR|MODE|NEXT_RUNTIME)$|^(TEMPS|VERCEL|RAILWAY|FLY|HEROKU|NETLIFY|COMPOSE|XDG)_|(^|_)(TEST|TESTING|E2E|STAGING)(_|$)";
/// Words in the names of variables that belong to another company's service.
const THIRD_PARTY_NAME: Pattern = r"(?x)(^|_)(
    AWS|S3|R2|MINIO|SPACES|BUCKET|AZURE|GCP|GCS|GOOGLE|FIREBASE|SUPABASE|CLOUDINARY|CLOUDFLARE|UPLOADTHING|UPSTASH|TURSO
    |STRIPE|DJSTRIPE|PAYPAL|PADDLE|POLAR|LEMON\w*|RAZORPAY|BRAINTREE|PLAID
    |SMTP|MAIL\w*|EMAIL_(HOST|PORT|SERVER|URL|BACKEND|USE|USER|PASS\w*)|IMAP|RESEND|SENDGRID|POSTMARK|SES|TWILIO|VAPID|PUSHER|REVERB
    |OAUTH2?|OIDC|OPENID|SAML|SSO|LDAP|AUTH0|CLERK|KEYCLOAK|SOCIAL|CONSUMER|CLIENT_(ID|SECRET)
    |GITHUB|GITLAB|FACEBOOK|TWITTER|APPLE|MICROSOFT|DISCORD|SLACK|TELEGRAM|SPOTIFY|DROPBOX
    |OPENAI|ANTHROPIC|GEMINI|OLLAMA|OPENROUTER|LLM|AI|SENTRY|ROLLBAR|POSTHOG|PLAUSIBLE|UMAMI|MATOMO|ANALYTICS|OTEL
    |\w*CAPTCHA|TURNSTILE|ALGOLIA|MEILI\w*|ELASTIC\w*|WEBHOOK|API_(KEY|TOKEN|SECRET)$|ACCESS_KEY|LICENSE
    )(_|$)";
/// For each library: the clues that identify it, the variables it reads, and whether they are required.
const LIBRARY_VARIABLES: [(&[Clue], &[&str], bool); 12] = [
    (&[Package(r"^better-auth$")], &["BETTER_AUTH_SECRET", "BETTER_AUTH_URL"], true),
    (&[Package(r"^next-auth$")], &["NEXTAUTH_SECRET", "NEXTAUTH_URL"], false),
    (&[Package(r"^next-auth$"), Code(r"\} = NextAuth\(")], &["AUTH_TRUST_HOST"], true),
    (
        &[Package(r"^(pg|postgres)$"), Code(r"\b(new (pg\.)?Pool|postgres)\(\)")],
        &["PGHOST", "PGUSER", "PGPASSWORD", "PGDATABASE"],
        true,
    ),
    (&[Package(r"^@auth/(sveltekit|express|solid-start)$")], &["AUTH_SECRET", "AUTH_TRUST_HOST"], true),
    (&[Package(r"^nuxt-auth-utils$")], &["NUXT_SESSION_PASSWORD"], true),
    (&[Package(r"^(rails|railties)$")], &["SECRET_KEY_BASE"], true),
    (&[Package(r"^(rails|activerecord)$"), Package(r"^(pg|mysql2|trilogy)$")], &["DATABASE_URL"], false),
    (&[Package(r"^sidekiq$")], &["REDIS_URL"], true),
    (&[Package(r"^laravel/framework$")], &["APP_KEY", "APP_URL"], true),
    (
        &[
            Package(r"^django"),
            Code(
                r"dj_database_url\.config\(|env\.db(_url)?\(\s*(\)|default)|heroku\.settings\(|DatabaseURLValue\(",
            ),
        ],
        &["DATABASE_URL"],
        false,
    ),
    (
        &[Package(r"^flask$"), Code(r"from_prefixed_env\(\)")],
        &["FLASK_SECRET_KEY", "FLASK_SQLALCHEMY_DATABASE_URI"],
        false,
    ),
];
const MAX_EXAMPLE_FILES: usize = 8;
const MAX_VARIABLES: usize = 1_000;
/// Maximum length of each of a variable's two lists, `reads` and `examples`.
const MAX_MENTIONS: usize = 12;
const MAX_VALUE_BYTES: usize = 300;

#[derive(Debug, Default)]
pub(super) struct Variable<'a> {
    pub(super) name: String,
    pub(super) reads: Vec<Read>,
    /// The values in example files and in the files for other platforms.
    pub(super) examples: Vec<Stated<'a>>,
    /// The comments that accompany the variable in example files.
    pub(super) comments: String,
    /// The value that the Dockerfile sets.
    pub(super) image_value: Option<String>,
    /// Whether the uploaded `.env.production` sets the variable.
    pub(super) is_in_production_file: bool,
}

/// A place where the application reads a variable.
#[derive(Clone, Debug, Default)]
pub(super) struct Read {
    /// The path of the file, or the name of the library, that reads the variable.
    pub(super) place: String,
    pub(super) statement: String,
    /// The expression that is used if the variable is not set.
    pub(super) fallback: Option<String>,
    /// Whether the application fails if the variable is not set.
    pub(super) is_required: bool,
    /// Whether the read happens only if another variable turns a feature on.
    pub(super) is_behind_switch: bool,
}

impl Variable<'_> {
    pub(super) fn is_named(&self, pattern: Pattern) -> bool {
        is_match(pattern, &self.name)
    }

    pub(super) fn is_third_party(&self) -> bool {
        self.is_named(THIRD_PARTY_NAME)
    }

    pub(super) fn is_required(&self) -> bool {
        self.image_value.is_none() && self.reads.iter().any(|read| read.is_required)
    }

    pub(super) fn is_behind_switch(&self) -> bool {
        !self.reads.is_empty() && self.reads.iter().all(|read| read.is_behind_switch)
    }

    pub(super) fn is_read_like(&self, statement: Pattern) -> bool {
        self.reads.iter().any(|read| is_match(statement, &read.statement))
    }

    /// Returns the value used if the user sets none: the image's value, or else the fallback in the code.
    pub(super) fn default_value(&self) -> Option<&str> {
        let mut fallbacks = self.reads.iter().filter_map(|read| code::value(read.fallback.as_ref()?));
        self.image_value.as_deref().or_else(|| fallbacks.find(|value| !value.is_empty()))
    }

    /// Returns the variable's default and example values, skipping empty ones.
    pub(super) fn samples(&self) -> impl Iterator<Item = &str> {
        let examples = self.examples.iter().map(|example| example.value.as_str());
        self.default_value().into_iter().chain(examples).filter(|value| !value.is_empty())
    }

    pub(super) fn sample_like(&self, pattern: Pattern) -> Option<&str> {
        self.samples().find(|value| is_match(pattern, value))
    }

    /// Returns the variable's values in other platforms' configuration files, excluding env files.
    pub(super) fn stated(&self) -> impl Iterator<Item = &Stated<'_>> {
        self.examples.iter().filter(|example| !is_match(ENV_FILE, example.path))
    }

    /// Like [`Self::sample_like`], but skips env files, so that the value may be written to `temps.toml`.
    pub(super) fn public_sample_like(&self, pattern: Pattern) -> Option<&str> {
        let stated = self.stated().map(|example| example.value.as_str());
        self.default_value().into_iter().chain(stated).find(|value| is_match(pattern, value))
    }

    pub(super) fn evidence(&self) -> String {
        let read = self.reads.iter().min_by_key(|read| !read.is_required).map(|read| read.place.as_str());
        let place = read.or(self.examples.first().map(|example| example.path)).unwrap_or("the Dockerfile");
        format!("{} in {place}", self.name)
    }
}

#[derive(Default)]
struct Variables<'a>(BTreeMap<String, Variable<'a>>);

pub(super) fn collect<'a>(project: &Project<'a>) -> BTreeMap<String, Variable<'a>> {
    let (tree, mut variables) = (project.tree, Variables::default());
    // Skip the source files of development tools, because the application does not need their variables.
    let is_tool = |path: &str| {
        is_match(
            r"^(tools|extra|deploy\w*|infra\w*|contrib)/|(^|/)(scripts|\w+\.init)/|(vite|webpack)\.config\.|seed|fabfile|^(tasks|setup)\.py",
            path,
        )
    };
    for source in
        project.sources.iter().filter(|source| !is_tool(source.path) || project.startup.contains(source.path))
    {
        reads::find(source).into_iter().for_each(|(name, read)| variables.add_read(&name, read));
    }
    for (clues, names, is_required) in LIBRARY_VARIABLES {
        if let Some(place) = project.evidence(clues) {
            let read = Read { place, is_required, ..Read::default() };
            names.iter().for_each(|name| variables.add_read(name, read.clone()));
        }
    }
    // Count database variables in start scripts as reads too, since the scripts often wait for the database.
    for name in capture_all(
        r"\$\{?((?:DB|DATABASE|POSTGRES|SQL)_(?:HOST|PORT|USER|PASSWORD|NAME|DB))\b",
        &project.startup,
    ) {
        variables.add_read(name, Read { place: "the start script".to_owned(), ..Read::default() });
    }
    // Treat variables in Supervisor's configuration as required, because Supervisor fails without them.
    for name in capture_all(r"%\(ENV_(\w+)\)s", &project.startup) {
        let is_required = !project.startup.contains(&format!("export {name}"));
        variables
            .add_read(name, Read { place: "the start script".to_owned(), is_required, ..Read::default() });
    }
    let files = project.paths.iter().filter(|path| is_match(ENV_FILE, path) && !path.contains("test"));
    for path in files.copied().take(MAX_EXAMPLE_FILES) {
        // Skip invalid entries, because example files often have placeholders.
        for entry in dotenv::entries(tree.text(path)).flatten() {
            variables.add_example(entry.name, Stated { path, value: entry.template }, entry.context);
        }
    }
    for (name, example) in &project.platforms.variables {
        variables.add_example(name, example.clone(), "");
    }
    for (name, value) in
        project.dockerfile.image.variables.iter().filter(|(_, value)| !is_match(r"^(\$|$)", value))
    {
        if let Some(variable) = variables.entry(name) {
            variable.image_value = Some(value.clone());
        }
    }
    for found in find_all(r#"(?m)^export (\w+)=["']?(?:\$\{\w+:-)?([^$"'\s}]+)\}?["']?$"#, &project.startup) {
        let [name, value, _] = found.groups;
        variables.entry(name).into_iter().for_each(|variable| variable.image_value = Some(value.to_owned()));
    }
    if tree.is_uploaded(".env.production") && tree.has_file("package.json") {
        let names = dotenv::entries(tree.text(".env.production")).flatten().map(|entry| entry.name);
        for name in names.filter(|name| is_match(r"(PUBLIC|VITE|_APP)_\w", name)) {
            variables.entry(name).into_iter().for_each(|variable| variable.is_in_production_file = true);
        }
    }
    variables.0
}

impl<'a> Variables<'a> {
    fn entry(&mut self, name: &str) -> Option<&mut Variable<'a>> {
        let is_relevant = is_match(r"^[A-Za-z]\w{1,63}$", name) && !is_match(FOREIGN_NAME, name);
        if is_relevant && self.0.len() < MAX_VARIABLES && !self.0.contains_key(name) {
            self.0.insert(name.to_owned(), Variable { name: name.to_owned(), ..Variable::default() });
        }
        self.0.get_mut(name)
    }

    fn add_read(&mut self, name: &str, read: Read) {
        if let Some(variable) = self.entry(name).filter(|variable| variable.reads.len() < MAX_MENTIONS) {
            variable.reads.push(read);
        }
    }

    fn add_example(&mut self, name: &str, example: Stated<'a>, comments: &str) {
        if let Some(variable) = self.entry(name).filter(|variable| variable.examples.len() < MAX_MENTIONS)
            && example.value.len() <= MAX_VALUE_BYTES
        {
            variable.examples.push(example);
            variable.comments.push_str(comments);
        }
    }
}
