//! The tables of web frameworks and site generators. Django has [its own module](super::django).

use super::{Installer, Packages, Project};
use crate::detect::Report;
use crate::detect::sign::Sign::{self, Any, File, Package};
use crate::detect::sign::evidence;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Interface {
    Wsgi,
    Asgi,
    /// A WSGI application in the object's `server` attribute.
    WsgiAttribute,
    /// A script that starts its own server. These are the texts before and after the script's path.
    Script(&'static str, &'static str),
}

#[derive(Debug)]
pub(super) struct Framework {
    pub(super) name: &'static str,
    pub(super) sign: Sign,
    /// The text that marks the application's source file.
    pub(super) marker: &'static str,
    pub(super) interface: Interface,
    /// The environment variables from which the framework's own server reads its listen address and port.
    pub(super) listen_variables: Option<(&'static str, &'static str)>,
}

impl Framework {
    const fn listening_on(self, address: &'static str, port: &'static str) -> Self {
        Self { listen_variables: Some((address, port)), ..self }
    }
}

const fn framework(name: &'static str, sign: Sign, marker: &'static str, interface: Interface) -> Framework {
    Framework { name, sign, marker, interface, listen_variables: None }
}

pub(super) static FRAMEWORKS: [Framework; 10] = [
    framework("FastAPI", Package("fastapi"), "FastAPI(", Interface::Asgi),
    framework("Starlette", Any(&[Package("starlette"), Package("fastapi")]), "Starlette(", Interface::Asgi),
    framework("Litestar", Package("litestar"), "Litestar(", Interface::Asgi),
    framework("Quart", Package("quart"), "Quart(", Interface::Asgi),
    framework(
        "Flask",
        Any(&[
            Package("flask"),
            Package("flask-sqlalchemy"),
            Package("flask-restful"),
            Package("flask-restx"),
        ]),
        "Flask(",
        Interface::Wsgi,
    ),
    framework("FastHTML", Package("python-fasthtml"), "fast_app(", Interface::Asgi),
    framework("FastHTML", Package("python-fasthtml"), "FastHTML(", Interface::Asgi),
    framework("Dash", Package("dash"), "Dash(", Interface::WsgiAttribute),
    framework(
        "Streamlit",
        Package("streamlit"),
        "import streamlit",
        Interface::Script(
            "streamlit run ",
            " --server.address 0.0.0.0 --server.port $PORT --server.headless true",
        ),
    )
    .listening_on("STREAMLIT_SERVER_ADDRESS", "STREAMLIT_SERVER_PORT"),
    framework(
        "Gradio",
        Package("gradio"),
        ".launch(",
        Interface::Script("GRADIO_SERVER_NAME=0.0.0.0 GRADIO_SERVER_PORT=$PORT python ", ""),
    )
    .listening_on("GRADIO_SERVER_NAME", "GRADIO_SERVER_PORT"),
];

#[derive(Debug)]
pub(super) struct Generator {
    pub(super) name: &'static str,
    pub(super) package: &'static str,
    sign: Sign,
    pub(super) build: &'static str,
    pub(super) output: &'static str,
}

const fn sphinx(configuration: &'static str, build: &'static str) -> Generator {
    Generator {
        name: "Sphinx",
        package: "sphinx",
        sign: Sign::Text(configuration, "html_theme"),
        build,
        output: "_site",
    }
}

static GENERATORS: [Generator; 7] = [
    Generator {
        name: "MkDocs",
        package: "mkdocs",
        sign: Any(&[File("mkdocs.yml"), File("mkdocs.yaml")]),
        build: "mkdocs build -d site",
        output: "site",
    },
    Generator {
        name: "Pelican",
        package: "pelican",
        sign: File("pelicanconf.py"),
        build: "pelican --settings pelicanconf.py --output output",
        output: "output",
    },
    sphinx("conf.py", "sphinx-build . _site"),
    sphinx("source/conf.py", "sphinx-build source _site"),
    sphinx("docs/conf.py", "sphinx-build docs _site"),
    sphinx("docs/source/conf.py", "sphinx-build docs/source _site"),
    sphinx("doc/conf.py", "sphinx-build doc _site"),
];

/// Finds the generator of a project without a web framework. If the documentation has its own requirements,
/// makes them the project's.
pub(super) fn find_generator(project: &mut Project<'_>, report: &mut Report) -> Option<&'static Generator> {
    let has_framework = FRAMEWORKS.iter().any(|framework| evidence(&[framework.sign], project).is_some());
    if has_framework || project.packages.is_listed("django") || project.tree.has_file("manage.py") {
        return None;
    }
    let (generator, reason) =
        GENERATORS.iter().find_map(|generator| Some((generator, evidence(&[generator.sign], project)?)))?;
    report.decide("framework", generator.name, reason);
    let files =
        ["docs/requirements.txt", "doc/requirements.txt", "requirements-docs.txt", "requirements/docs.txt"];
    if !project.packages.is_listed_or_locked(generator.package)
        && let Some(file) = project.tree.uploaded_files(&files).first()
    {
        project.installer = Installer::Requirements(file);
        project.packages = Packages::read(project.tree, &project.pyproject, project.installer);
    }
    Some(generator)
}
