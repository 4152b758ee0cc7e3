//! The table of JavaScript frameworks. The first matching row wins, so frameworks precede the bundlers that
//! they use.

use crate::detect::sign::Sign::{self, Any, File, Package, Script, Setting, Text};

#[derive(Debug)]
pub(super) struct Framework {
    pub(super) name: &'static str,
    pub(super) signs: &'static [Sign],
    /// The build command, for a project without a build script.
    pub(super) build: &'static str,
    /// Variable assignments for the build.
    pub(super) build_variables: &'static str,
    /// A command that completes the build's output.
    pub(super) after_build: &'static str,
    /// Directories in which the compiler caches its work, and which the server does not read. Caches of fetched
    /// data or of whole outputs do not belong here, because they would make builds stale.
    pub(super) caches: &'static [&'static str],
    pub(super) output: Output,
    /// A file that marks the built server's root directory. Empty if the server runs in the package's root.
    pub(super) output_root_file: &'static str,
    /// A start script from the framework's template that does not work with this output.
    pub(super) unusable_start: &'static str,
    /// Variables that the server needs behind the edge, such as its listen address.
    pub(super) variables: &'static [(&'static str, &'static str)],
    /// Whether the output includes its dependencies, so that `node_modules` is not needed to run it.
    pub(super) is_self_contained: bool,
    /// Whether libraries and servers use the tool too, so that it is only weak evidence of a site.
    pub(super) is_bundler: bool,
}

/// What a build produces. Paths may contain `{angular}`, the output path in `angular.json`, and `{docs}`, the
/// directory of a VitePress or VuePress site.
#[derive(Debug)]
pub(super) enum Output {
    /// Static files in a directory, and the settings that can name another: a file's path prefix and a key.
    Site(&'static str, &'static [(&'static str, &'static str)]),
    /// A server that this command starts.
    Server(&'static str),
    /// A server that the project's own entry file starts.
    Entry,
    /// Something that cannot run here. The text says what to change.
    Unsupported(&'static str),
}

impl Framework {
    /// Returns whether `line` is the framework's own server command, possibly with options.
    pub(super) fn is_started_by(&self, line: &str) -> bool {
        matches!(self.output, Output::Server(command) if line.starts_with(command))
    }

    const fn with_caches(self, caches: &'static [&'static str]) -> Self {
        Self { caches, ..self }
    }
}

const ROW: Framework = Framework {
    name: "",
    signs: &[],
    build: "",
    build_variables: "",
    after_build: "",
    caches: &[],
    output: Output::Entry,
    output_root_file: "",
    unusable_start: "",
    variables: &[],
    is_self_contained: false,
    is_bundler: false,
};
const ALL_INTERFACES: &[(&str, &str)] = &[("HOST", "0.0.0.0")];
const NITRO: Framework = Framework {
    // `nuxt build app` writes into that directory.
    after_build: "for d in */.output; do [ -d .output ] || [ ! -d \"$d\" ] || mv \"$d\" .output; done",
    output: Output::Server("node .output/server/index.mjs"),
    variables: ALL_INTERFACES,
    is_self_contained: true,
    ..ROW
};
const SVELTE_SERVER: Framework = Framework {
    name: "SvelteKit, Node adapter",
    build: "vite build",
    output: Output::Server("node build/index.js"),
    // Without this variable, SvelteKit assumes HTTPS and rejects forms that are posted over HTTP.
    variables: &[("PROTOCOL_HEADER", "x-forwarded-proto")],
    ..ROW
};

const fn site(name: &'static str, signs: &'static [Sign], build: &'static str, output: Output) -> Framework {
    Framework { name, signs, build, output, ..ROW }
}

const fn bundler(
    name: &'static str,
    signs: &'static [Sign],
    build: &'static str,
    output: Output,
) -> Framework {
    Framework { is_bundler: true, ..site(name, signs, build, output) }
}

const fn unsupported(name: &'static str, signs: &'static [Sign], advice: &'static str) -> Framework {
    Framework { name, signs, output: Output::Unsupported(advice), ..ROW }
}

const fn server(name: &'static str, signs: &'static [Sign]) -> Framework {
    Framework { name, signs, ..ROW }
}

const fn svelte_adapter(name: &'static str) -> [Sign; 2] {
    [Text("svelte.config.", name), Text("vite.config.", name)]
}

const NUXT: Sign = Any(&[Package("nuxt"), Package("nuxt3")]);
const ANGULAR: Sign = File("angular.json");
const SPA_MODE: Sign =
    Any(&[Setting("react-router.config.", "ssr:false"), Setting("vite.config.", "ssr:false")]);
const VITE_OUT_DIR: &[(&str, &str)] = &[("vite.config.", "outDir")];
const NEXT_CACHES: &[&str] = &[".next/cache/turbopack", ".next/cache/webpack"];
const ASTRO_CACHES: &[&str] = &["node_modules/.astro/assets"];
const ANGULAR_CACHES: &[&str] = &[".angular/cache"];
const WEBPACK_CACHES: &[&str] = &["node_modules/.cache/webpack"];

pub(super) static FRAMEWORKS: &[Framework] = &[
    // Some libraries make a Vite site depend on Next.js.
    bundler(
        "Vite",
        &[Package("next"), Script("vite build"), File("index.html")],
        "vite build",
        Output::Site("dist", VITE_OUT_DIR),
    ),
    Framework {
        name: "Next.js, static export",
        signs: &[
            Package("next"),
            Any(&[Setting("next.config.", "output:\"export\""), Script("next export")]),
        ],
        build: "next build",
        caches: NEXT_CACHES,
        output: Output::Site("out", &[("next.config.", "distDir")]),
        unusable_start: "next start",
        ..ROW
    },
    Framework {
        name: "Next.js, standalone",
        signs: &[Package("next"), Setting("next.config.", "output:\"standalone\"")],
        build: "next build",
        caches: NEXT_CACHES,
        // Copy the static files into the standalone output. Next.js omits them, because it expects a CDN to
        // serve them. In a workspace, `server.js` is nested under the member's path, so first symlink it to
        // the top level.
        after_build: "s=.next/standalone; m=.${PWD#/app}; [ -f $s/server.js ] || [ ! -f $s/$m/server.js ] \
                      || { ln -s $m/server.js $s/server.js; s=$s/$m; }; \
                      [ ! -f $s/server.js ] || for d in public .next/static; do [ ! -d $d ] || cp -RT $d $s/$d; done",
        output_root_file: ".next/standalone/server.js",
        output: Output::Server("node .next/standalone/server.js"),
        variables: &[("HOSTNAME", "0.0.0.0")],
        is_self_contained: true,
        ..ROW
    },
    Framework {
        name: "Next.js",
        signs: &[Package("next")],
        build: "next build",
        caches: NEXT_CACHES,
        output: Output::Server("next start"),
        ..ROW
    },
    site(
        "Nuxt, static",
        &[NUXT, Any(&[Script("nuxt generate"), Script("nuxi generate")])],
        "nuxt generate",
        Output::Site(".output/public", &[]),
    ),
    unsupported(
        "Nuxt, for another host",
        &[
            NUXT,
            Any(&[
                Setting("nuxt.config.", "preset:\"vercel"),
                Setting("nuxt.config.", "preset:\"netlify"),
                Setting("nuxt.config.", "preset:\"cloudflare"),
            ]),
        ],
        "remove `preset` from `nitro` in nuxt.config",
    ),
    Framework { name: "Nuxt", signs: &[NUXT], build: "nuxt build", ..NITRO },
    Framework { signs: &[Any(&svelte_adapter("@sveltejs/adapter-node"))], ..SVELTE_SERVER },
    site(
        "SvelteKit, static adapter",
        &[Any(&svelte_adapter("@sveltejs/adapter-static"))],
        "vite build",
        Output::Site("build", &[("svelte.config.", "pages")]),
    ),
    Framework {
        name: "SvelteKit, automatic adapter",
        signs: &[Any(&svelte_adapter("@sveltejs/adapter-auto"))],
        // The adapter builds nothing on an unknown platform. This variable makes it build a Node server.
        build_variables: "GCP_BUILDPACKS=1",
        ..SVELTE_SERVER
    },
    Framework {
        name: "SvelteKit, Bun adapter",
        signs: &[Any(&svelte_adapter("svelte-adapter-bun"))],
        output: Output::Server("bun build/index.js"),
        ..SVELTE_SERVER
    },
    unsupported(
        "SvelteKit, without an adapter for Node",
        &[Package("@sveltejs/kit")],
        "use @sveltejs/adapter-node or @sveltejs/adapter-static in svelte.config.js",
    ),
    Framework {
        name: "Astro, Node adapter",
        signs: &[Text("astro.config.", "@astrojs/node")],
        build: "astro build",
        caches: ASTRO_CACHES,
        output: Output::Server("node dist/server/entry.mjs"),
        variables: ALL_INTERFACES,
        ..ROW
    },
    unsupported(
        "Astro, without an adapter for Node",
        &[Package("astro"), Setting("astro.config.", "output:\"server\"")],
        "run `npx astro add node`",
    ),
    site("Astro", &[Package("astro")], "astro build", Output::Site("dist", &[("astro.config.", "outDir")]))
        .with_caches(ASTRO_CACHES),
    site(
        "React Router, single page",
        &[Package("@react-router/dev"), SPA_MODE],
        "react-router build",
        Output::Site("build/client", &[]),
    ),
    Framework {
        name: "React Router",
        signs: &[Package("@react-router/serve")],
        build: "react-router build",
        output: Output::Server("react-router-serve build/server/index.js"),
        ..ROW
    },
    unsupported(
        "React Router, without a server for Node",
        &[Package("@react-router/dev")],
        "add @react-router/serve to the dependencies, or set `ssr: false` in react-router.config.ts",
    ),
    site(
        "Remix, single page",
        &[Package("@remix-run/dev"), SPA_MODE],
        "remix vite:build",
        Output::Site("build/client", &[]),
    ),
    Framework {
        name: "Remix",
        signs: &[Package("@remix-run/serve"), File("remix.config.")],
        build: "remix build",
        output: Output::Server("remix-serve build/index.js"),
        ..ROW
    },
    Framework {
        name: "Remix",
        signs: &[Package("@remix-run/serve")],
        build: "remix vite:build",
        output: Output::Server("remix-serve build/server/index.js"),
        ..ROW
    },
    unsupported(
        "Remix, without a server for Node",
        &[Package("@remix-run/dev")],
        "add @remix-run/serve to the dependencies",
    ),
    Framework {
        name: "Nitro",
        signs: &[Any(&[
            Package("nitro"),
            Package("nitropack"),
            Package("@tanstack/nitro-v2-vite-plugin"),
            Package("vinxi"),
        ])],
        ..NITRO
    },
    unsupported(
        "TanStack Start, without a server for Node",
        &[Any(&[Package("@tanstack/react-start"), Package("@tanstack/solid-start")])],
        "add the nitro plugin to vite.config.ts",
    ),
    site(
        "Qwik City, static",
        &[Package("@builder.io/qwik-city"), Any(&[File("adapters/static/"), File("adapters/ssg/")])],
        "qwik build",
        Output::Site("dist", &[]),
    ),
    unsupported(
        "Qwik City, without a server for Node",
        &[Package("@builder.io/qwik-city")],
        "run `npm run qwik add express`, and make its `serve` script the `start` script",
    ),
    Framework {
        name: "NestJS",
        signs: &[Package("@nestjs/core")],
        build: "nest build",
        // A TypeScript file beside `src` moves the output one level down.
        after_build: "[ -e dist/main.js ] || [ ! -f dist/src/main.js ] || ln -s src/main.js dist/main.js",
        output: Output::Server("node dist/main"),
        ..ROW
    },
    Framework {
        name: "AdonisJS",
        signs: &[Package("@adonisjs/core"), File("adonisrc.ts")],
        output: Output::Server("node build/bin/server.js"),
        // Make `node ace` (the AdonisJS CLI) run the compiled `build/ace.js`, so that it uses the same code
        // and paths as the server. Also create `build/tmp`, the default directory for SQLite.
        after_build: "[ ! -f build/ace.js ] || { mkdir -p build/tmp && echo \"import './build/ace.js'\" > ace.js; }",
        output_root_file: "build/package.json",
        unusable_start: "node bin/server.js",
        variables: ALL_INTERFACES,
        ..ROW
    },
    Framework {
        name: "AdonisJS 5",
        signs: &[Package("@adonisjs/core"), File(".adonisrc.json"), File("server.ts")],
        output: Output::Server("node build/server.js"),
        after_build: "[ ! -f build/ace ] || { mkdir -p build/tmp && echo \"require('./build/ace')\" > ace; }",
        output_root_file: "build/package.json",
        unusable_start: "node server.js",
        variables: ALL_INTERFACES,
        ..ROW
    },
    Framework {
        name: "Angular, server-side rendering",
        signs: &[ANGULAR, Package("@angular/ssr"), Text("angular.json", "server.ts")],
        build: "ng build",
        caches: ANGULAR_CACHES,
        output: Output::Server("node {angular}/server/server.mjs"),
        ..ROW
    },
    site(
        "Angular",
        &[ANGULAR, Text("angular.json", ":application\"")],
        "ng build",
        Output::Site("{angular}/browser", &[]),
    )
    .with_caches(ANGULAR_CACHES),
    site("Angular", &[ANGULAR], "ng build", Output::Site("{angular}", &[])).with_caches(ANGULAR_CACHES),
    site("Docusaurus", &[Package("@docusaurus/core")], "docusaurus build", Output::Site("build", &[]))
        .with_caches(WEBPACK_CACHES),
    site("Gatsby", &[Package("gatsby")], "gatsby build", Output::Site("public", &[])),
    site(
        "Eleventy",
        &[Package("@11ty/eleventy")],
        "eleventy",
        Output::Site("_site", &[("eleventy.config.", "output"), (".eleventy.", "output")]),
    ),
    site("Hexo", &[Package("hexo")], "hexo generate", Output::Site("public", &[])),
    site("Ember", &[Package("ember-cli")], "ember build --environment=production", Output::Site("dist", &[])),
    site(
        "Expo",
        &[Package("expo"), Package("react-native-web")],
        "expo export --platform web",
        Output::Site("dist", &[]),
    ),
    site("Quasar", &[File("quasar.conf")], "quasar build", Output::Site("dist/spa", &[])),
    site("Create React App", &[Package("react-scripts")], "react-scripts build", Output::Site("build", &[])),
    site(
        "Vue CLI",
        &[Package("@vue/cli-service")],
        "vue-cli-service build",
        Output::Site("dist", &[("vue.config.", "outputDir")]),
    ),
    bundler(
        "Vite",
        &[Package("vite"), Script("vite build")],
        "vite build",
        Output::Site("dist", VITE_OUT_DIR),
    ),
    site(
        "VitePress",
        &[Package("vitepress")],
        "vitepress build {docs}",
        Output::Site("{docs}/.vitepress/dist", &[]),
    ),
    site(
        "VuePress",
        &[Package("vuepress")],
        "vuepress build {docs}",
        Output::Site("{docs}/.vuepress/dist", &[]),
    ),
    bundler("Vite", &[Package("vite")], "vite build", Output::Site("dist", VITE_OUT_DIR)),
    bundler(
        "Parcel",
        &[Any(&[Package("parcel"), Package("parcel-bundler")])],
        "parcel build",
        Output::Site("dist", &[]),
    ),
    bundler("Rsbuild", &[Package("@rsbuild/core")], "rsbuild build", Output::Site("dist", &[])),
    bundler(
        "webpack",
        &[Any(&[Package("html-webpack-plugin"), Package("webpack-dev-server")])],
        "webpack --mode production",
        Output::Site("dist", &[]),
    )
    .with_caches(WEBPACK_CACHES),
    Framework { variables: &[("FASTIFY_ADDRESS", "0.0.0.0")], ..server("Fastify", &[Package("fastify")]) },
    Framework { variables: ALL_INTERFACES, ..server("sirv", &[Package("sirv-cli")]) },
    server("Express", &[Package("express")]),
    server("Koa", &[Package("koa")]),
    server("Hono", &[Package("hono")]),
    server("hapi", &[Package("@hapi/hapi")]),
    server("Elysia", &[Package("elysia")]),
];
