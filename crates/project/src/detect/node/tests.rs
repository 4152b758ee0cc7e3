//! Tests for Node projects.

use serde_json::{Map, Value, json};

use crate::detect::tests::{
    decision, detect_error, detect_from_files, dockerfile_body, instructions, try_detect,
};

const NPM_LOCK: (&str, &str) = ("package-lock.json", "{}");

/// Returns a `package.json`. `scripts` has lines such as `start: vite`, and `packages` has words such as `vite`,
/// `next@11` and, for a dev dependency, `-tsx`.
fn package(scripts: &str, packages: &str) -> String {
    let scripts = scripts.lines().filter_map(|line| line.split_once(": "));
    let scripts: Map<String, Value> = scripts.map(|(name, line)| (name.to_owned(), line.into())).collect();
    let mut json = json!({ "scripts": scripts, "dependencies": {}, "devDependencies": {} });
    for word in packages.split_whitespace() {
        let (section, word) =
            word.strip_prefix('-').map_or(("dependencies", word), |word| ("devDependencies", word));
        let (name, version) =
            word.rsplit_once('@').filter(|(name, _)| !name.is_empty()).unwrap_or((word, "*"));
        json[section][name] = version.into();
    }
    json.to_string()
}

fn decided(subject: &str, scripts: &str, packages: &str, files: &[(&str, &str)]) -> String {
    decision(&[&[("package.json", package(scripts, packages).as_str())], files].concat(), subject)
}

fn body(scripts: &str, packages: &str, files: &[(&str, &str)]) -> String {
    dockerfile_body(&[&[("package.json", package(scripts, packages).as_str())], files].concat())
}

#[test]
fn generates_server_dockerfile() {
    let files = [NPM_LOCK, (".nvmrc", "v22.4\n"), (".npmrc", "")];
    let text = body("build: tsc\nstart: fastify start", "fastify -typescript", &files);
    let lines = Vec::from_iter(text.split_inclusive('\n').filter(|line| !line.contains("| tar ")));
    assert_eq!(
        lines.concat(),
        "\
FROM node:22.4 AS build
WORKDIR /app
COPY package.json package-lock.json .npmrc ./
RUN npm ci
COPY . .
ARG TEMPS_PUBLIC_VARIABLES
RUN eval \"$TEMPS_PUBLIC_VARIABLES\"; npm run build

FROM node:22.4-slim
ENV NODE_ENV=production PORT=8080 PATH=/app/node_modules/.bin:$PATH FASTIFY_ADDRESS=0.0.0.0
RUN install -d -o node -g node /app
WORKDIR /app
COPY --from=build --chown=node:node /app /app
COPY --from=build --chown=node:node /temps-application /app
USER node
EXPOSE 8080
CMD [\"fastify\", \"start\"]
"
    );
}

#[test]
fn frameworks_start_their_production_output() {
    let angular = r#"{"projects":{"shop":{"projectType":"application","architect":{"build":{"builder":"@angular/build:application"}}}}}"#;
    let old_angular = r#"{"projects":{"a":{"projectType":"application","architect":{"build":{"options":{"outputPath":"www"}}}}}}"#;
    let angular_ssr = angular.replace("\"builder\"", "\"ssr\":\"src/server.ts\",\"builder\"");
    let none = ("README.md", "");
    for (scripts, packages, file, start) in [
        ("start: ng serve\nbuild: ng build", "", ("angular.json", angular), "nginx serves dist/shop/browser"),
        ("start: ng serve", "", ("angular.json", old_angular), "nginx serves www"),
        (
            "start: ng serve",
            "@angular/ssr",
            ("angular.json", &angular_ssr),
            "node dist/shop/server/server.mjs",
        ),
        ("start: nest start\nstart:prod: node dist/app", "@nestjs/core", none, "node dist/app"),
        ("start: nest start", "@nestjs/core", none, "node dist/main"),
        ("start: vite --host", "-vite", none, "nginx serves dist"),
        ("start: npm run dev\ndev: cross-env A=1 npx vite", "-vite", none, "nginx serves dist"),
        ("build: vite build --outDir site", "-vite", none, "nginx serves site"),
        ("build: vite build", "-vite", ("vite.config.ts", "build: { outDir: './www/' }"), "nginx serves www"),
        ("build: vite build", "-vite", ("index.js", "document.title = 1"), "nginx serves dist"),
        ("build: vite build", "-vite express", ("index.js", "app.listen(port)"), "node index.js"),
        ("build: vite build\nstart: node api.js", "-vite", none, "node api.js"),
        ("start: react-scripts start", "react-scripts", ("Procfile", "web: npm start"), "nginx serves build"),
        ("start: expo start", "expo react-native-web", none, "nginx serves dist"),
        ("start: next start", "next", ("next.config.js", "{ output: 'export' }"), "nginx serves out"),
        ("start: next start", "next", ("next.config.js", "...(ci && { output: 'export' })"), "next start"),
        ("start: next start", "next", ("next.config.js", "// output: 'export'"), "next start"),
        ("start: next dev", "next", none, "next start"),
        ("", "next", ("server.js", ""), "node server.js"),
        ("build: vite build", "-vite express", ("app.js", "import './a.css'"), "nginx serves dist"),
        ("start:prod: pm2 start server.js", "express", ("server.js", ""), "node server.js"),
        ("", "@builder.io/qwik-city", ("adapters/static/vite.config.ts", ""), "nginx serves dist"),
        ("", "next", ("next.config.ts", "output: \"standalone\","), "node .next/standalone/server.js"),
        ("build: nuxt build", "nuxt", none, "node .output/server/index.mjs"),
        ("build: nuxt generate", "nuxt", none, "nginx serves .output/public"),
        ("", "-vite -@sveltejs/kit", ("svelte.config.js", "'@sveltejs/adapter-node'"), "node build/index.js"),
        ("", "-vite -@sveltejs/kit", ("svelte.config.js", "'@sveltejs/adapter-auto'"), "node build/index.js"),
        (
            "",
            "-vite -@sveltejs/kit",
            ("svelte.config.js", "'@sveltejs/adapter-static'"),
            "nginx serves build",
        ),
        ("start: astro dev", "astro", none, "nginx serves dist"),
        ("start: astro dev", "astro", ("astro.config.mjs", "'@astrojs/node'"), "node dist/server/entry.mjs"),
        (
            "",
            "-vite -@react-router/dev @react-router/serve",
            none,
            "react-router-serve build/server/index.js",
        ),
        (
            "",
            "-vite -@react-router/dev",
            ("react-router.config.ts", "ssr: false,"),
            "nginx serves build/client",
        ),
        ("", "-vite @remix-run/serve", none, "remix-serve build/server/index.js"),
        ("start: node bin/server.js", "@adonisjs/core", ("adonisrc.ts", ""), "node build/bin/server.js"),
        ("start: docusaurus start", "@docusaurus/core", none, "nginx serves build"),
        ("start: npx @11ty/eleventy --serve", "@11ty/eleventy", none, "nginx serves _site"),
        (
            "docs:build: vitepress build docs",
            "-vitepress",
            ("docs/.vitepress/config.ts", ""),
            "nginx serves docs/.vitepress/dist",
        ),
        ("start: nodemon app.js", "express -nodemon", none, "node app.js"),
        ("dev: tsx watch src/index.ts", "hono -tsx", none, "tsx src/index.ts"),
        ("start: node x\nprestart: echo", "", none, "npm run start"),
        ("", "", ("Procfile", "web: node p.js\nworker: node w.js"), "node p.js"),
        ("", "", ("server.js", ""), "node server.js"),
        ("build: tailwindcss -o a.css", "-tailwindcss", ("index.html", ""), "nginx serves ."),
        ("build: gulp", "-gulp", ("temps.toml", "[build]\noutput = \"./www/\""), "nginx serves www"),
    ] {
        assert_eq!(decided("start", scripts, packages, &[file]), start, "{scripts} {packages} {file:?}");
    }
}

#[test]
fn refuses_what_cannot_run_and_names_the_fix() {
    for (scripts, packages, file, advice) in [
        (
            "build: vite build",
            "-vite -@sveltejs/kit",
            ("svelte.config.js", "'@sveltejs/adapter-vercel'"),
            "adapter-node",
        ),
        ("start: astro dev", "astro", ("astro.config.mjs", "output: 'server'"), "astro add node"),
        ("build: vite build", "-vite @tanstack/react-start", ("a", ""), "nitro"),
        ("start: wrangler dev", "hono", ("a", ""), "[processes.web]"),
        ("start: nx serve", "next", ("nx.json", ""), "[processes.web]"),
        ("", "", ("a", ""), "[processes.web]"),
    ] {
        let error = detect_error(&[("package.json", &package(scripts, packages)), file]);
        assert!(error.help.join("\n").contains(advice), "{packages}: {error:?}");
    }
    let project =
        try_detect(&[("package.json", "{}"), ("temps.toml", "[processes.web]\ncommand = \"x\"")]).unwrap();
    assert!(!project.dockerfile.contains("CMD"), "{}", project.dockerfile);
}

#[test]
fn commands_that_need_a_shell_get_one() {
    for (script, command) in [
        ("node server.js", r#"CMD ["node", "server.js"]"#),
        ("NODE_ENV=production node x", r#"CMD ["sh", "-c", "exec env NODE_ENV=production node x"]"#),
        ("node $FLAGS x", r#"CMD ["sh", "-c", "exec node $FLAGS x"]"#),
        ("prisma migrate && node x", r#"CMD ["sh", "-c", "prisma migrate && node x"]"#),
    ] {
        assert_eq!(
            instructions(&[("package.json", &package(&format!("start: {script}"), ""))], "CMD"),
            [command]
        );
    }
}

#[test]
fn project_selects_package_manager() {
    let lock_9 = ("pnpm-lock.yaml", "lockfileVersion: '9.0'");
    let none = ("README.md", "");
    for (json, files, manager) in [
        ("{}", [NPM_LOCK, none], "npm"),
        ("{}", [("yarn.lock", "# yarn lockfile v1"), (".yarnrc.yml", "")], "yarn"),
        ("{}", [("yarn.lock", "#\n__metadata:\n  version: 6\n"), none], "yarn 3"),
        (r#"{"packageManager":"yarn@4.1.0+sha256.x"}"#, [("yarn.lock", ""), none], "yarn 4.1.0"),
        (r#"{"packageManager":"pnpm@8.15.1"}"#, [NPM_LOCK, none], "pnpm 8.15.1"),
        ("{}", [("pnpm-lock.yaml", "lockfileVersion: 5.4"), none], "pnpm 7"),
        ("{}", [lock_9, none], "pnpm 9"),
        ("{}", [lock_9, ("pnpm-workspace.yaml", "onlyBuiltDependencies: []")], "pnpm 10"),
        (r#"{"engines":{"pnpm":"11.x"}}"#, [lock_9, none], "pnpm 11"),
        ("{}", [("pnpm-workspace.yaml", "allowBuilds:\n  a: true"), (".nvmrc", "20")], "pnpm 12"),
        ("{}", [("yarn.lock", "#\n__metadata:\n  version: 8\n"), none], "yarn 4.12"),
        ("{}", [("yarn.lock", "#\n__metadata:\n  version: 9\n"), none], "yarn 4.14"),
        ("{}", [("yarn.lock", "#\n__metadata:\n  version: 10\n"), none], "yarn 4.19"),
        ("{}", [("bun.lock", ""), none], "bun"),
        (r#"{"scripts":{"start":"bun s.ts"}}"#, [none, none], "bun"),
    ] {
        let files = [&[("package.json", json), ("server.js", "")], &files[..]].concat();
        assert_eq!(decision(&files, "package manager"), manager, "{files:?}");
    }
}

#[test]
fn install_is_strict_unless_the_lock_file_is_out_of_date() {
    let npm_lock = ("package-lock.json", r#"{"packages":{"node_modules/a":{}}}"#);
    let yarn_lock = ("yarn.lock", "a@^0.9, \"a@^1\":\n  version \"1.0.0\"");
    let pnpm_lock =
        ("pnpm-lock.yaml", "importers:\n  .:\n    dependencies:\n      'a':\n        specifier: ^1\n");
    for (packages, locks, install) in [
        ("a@^1", &[npm_lock][..], "npm ci"),
        ("a@^1 b", &[npm_lock], "npm install"),
        ("a@^1", &[yarn_lock, npm_lock], "yarn install --frozen-lockfile"),
        ("a@^2", &[yarn_lock, npm_lock], "npm ci"),
        ("a@^1", &[pnpm_lock], "pnpm install --frozen-lockfile"),
        ("a@^2", &[pnpm_lock], "pnpm install --no-frozen-lockfile"),
        ("", &[("pnpm-lock.yaml", "importers:\n  .:\n  .demo:\n")], "pnpm install --no-frozen-lockfile"),
    ] {
        assert_eq!(decided("install", "start: x", packages, locks), install, "{packages} {locks:?}");
    }
}

#[test]
fn project_selects_node_version() {
    for (file, packages, runtime) in [
        ((".nvmrc", "lts/iron"), "", "Node 20"),
        ((".node-version", "20.11.1 # pinned"), "", "Node 20.11.1"),
        ((".tool-versions", "ruby 3.3\nnodejs 18.20.4"), "", "Node 18.20.4"),
        (("mise.toml", "[tools]\nnode = [\"22\", \"20\"]"), "", "Node 22"),
        (("a", ""), "better-sqlite3@^11.1.0", "Node 22"),
        ((".nvmrc", "$(id)"), "", "Node 24"),
    ] {
        assert_eq!(decided("runtime", "start: x", packages, &[file]), runtime, "{file:?}");
    }
}

#[test]
fn dockerfile_provides_what_the_project_needs() {
    let berry = ("yarn.lock", "#\n__metadata:\n  version: 8\n");
    let none = ("README.md", "");
    for (scripts, packages, files, expected) in [
        ("start: node s", "", [berry, none], "ENV YARN_NODE_LINKER=node-modules\n"),
        (
            "start: node s",
            "",
            [berry, (".yarn/releases/y.cjs", "")],
            "COPY . ./\nRUN yarn install --immutable",
        ),
        (
            "start: node s",
            "",
            [("yarn.lock", "#\n__metadata:\n  version: 8\n  cacheKey: 10\n"), none],
            "LEVEL=mixed",
        ),
        ("start: node s\npostinstall: node fix", "", [NPM_LOCK, none], "COPY . ./\nRUN npm ci"),
        ("start: bun s.ts", "", [("pnpm-lock.yaml", ""), none], "RUN npm install -g bun\nRUN install -d"),
        ("start: node s", "@prisma/client -prisma", [("prisma/schema.prisma", ""), none], "prisma generate"),
        ("start: node s", "@prisma/client", [none, none], "--no-install-recommends openssl"),
        ("start: node s", "puppeteer", [none, none], "PUPPETEER_EXECUTABLE_PATH=/usr/bin/chromium"),
        ("build: react-scripts build", "react-scripts@4.0.3", [none, none], "--openssl-legacy-provider"),
        ("", "astro", [("astro.config.mjs", "'@astrojs/node'"), none], " HOST=0.0.0.0\n"),
        (
            "build: vite build",
            "",
            [("svelte.config.js", "'@sveltejs/adapter-auto'"), none],
            "GCP_BUILDPACKS=1 npm run build",
        ),
        ("start: node s.js", "", [("s.js", "const port = 3000;\napp.listen(port)"), none], "EXPOSE 3000"),
        ("start: node s.js", "", [("s.js", "app.listen(process.env.PORT ?? 3000)"), none], "EXPOSE 8080"),
        ("start: node s.js", "", [("s.js", "metrics.listen(9090); app.listen(a.port)"), none], "EXPOSE 8080"),
        (
            "build: vite build",
            "vite",
            [("vite.config.js", "base: 'https://a.github.io/b/'"), none],
            "npm run build -- --base=/\n",
        ),
        ("build: nuxt build app", "nuxt", [none, none], "mv \"$d\" .output"),
        ("start: node s", "", [(".npmrc", "//host/:_authToken=x"), none], "/d' .npmrc\n"),
        ("build: vite build", "vite", [("temps.toml", "[processes.web]\nport = 4173"), none], "listen 4173;"),
    ] {
        let text = body(scripts, packages, &files);
        assert!(text.contains(expected), "{expected}: {text}");
    }
}

#[test]
fn build_leaves_out_steps_that_would_break_the_application() {
    for (scripts, packages, file, step) in [
        ("start: node x", "-vite", NPM_LOCK, "npm prune"),
        ("start: node x\ndocs:build: vitepress build", "-vitepress", NPM_LOCK, "docs:build"),
        ("start: node x", "@prisma/client -prisma", ("db/schema.prisma", ""), "prisma generate"),
    ] {
        assert!(!body(scripts, packages, &[file]).contains(step), "{step}");
    }
}

#[test]
fn server_with_pages_is_not_taken_for_a_site() {
    let files = [("index.js", "require('./src/server')"), ("public/index.html", "")];
    assert_eq!(decided("start", "", "express", &files), "node index.js");
    let files = [("index.html", "")];
    assert_eq!(decided("start", "build: vite build", "vite next", &files), "nginx serves dist");
}

#[test]
fn warns_about_what_visitors_would_miss() {
    for (scripts, packages, file, warning) in [
        ("start: node s.js", "fastify", ("s.js", "app.listen({ port })"), "localhost only"),
        ("start: node s.js", "", ("s.js", "app.listen(port, '127.0.0.1')"), "localhost only"),
        ("start: node s.js", "", (".env.production", ""), "part of the image"),
        ("", "vite", ("vite.config.js", "base: '/shop/'"), "built for the path /shop/"),
        ("", "vite", ("vite.config.js", "base: 'https://cdn.test/'"), "not from Temps"),
        ("start: node s.js", "a", ("b", ""), "no lock file"),
        ("start: node s.js", "", ("temps.toml", "[build]\noutput = \"dist\""), "`node s.js` does not run"),
    ] {
        let notes = detect_from_files(&[("package.json", &package(scripts, packages)), file]).notes;
        assert!(notes.iter().any(|note| note.contains(warning)), "{warning}: {notes:?}");
    }
}

#[test]
fn workspace_with_one_application_serves_it() {
    let (server, library) =
        (package("start: next start\nbuild: next build", "next"), package("build: vite build", "-vite"));
    let mut files = vec![
        ("package.json", r#"{"workspaces":["apps/*"],"devDependencies":{"vite":"7"}}"#),
        ("apps/web/package.json", server.as_str()),
        ("apps/ui/package.json", library.as_str()),
    ];
    assert_eq!(decision(&files, "build"), "cd apps/web && npm run build");
    assert_eq!(instructions(&files, "WORKDIR"), ["WORKDIR /app", "WORKDIR /app/apps/web"]);
    assert!(dockerfile_body(&files).contains(" in apps/web/.next/cache/turbopack "));
    files.push(("apps/ui/index.html", ""));
    assert_eq!(detect_error(&files).message, "this workspace has several applications: apps/ui, apps/web");
}
