//! Imports Compose files. Services that can share a project become its processes. Every other service becomes
//! a separate project and keeps its host names.

mod build;
mod databases;
mod exposure;
mod health;
mod images;
mod interpolate;
mod layout;
mod load;
mod mounts;
mod network;
mod normalize;
mod ports;
mod process;
mod selection;
mod service;
mod words;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use self::layout::Group;
use self::network::Network;
use self::service::Service;
use super::draft::{Draft, process_section};
use super::files::Repository;
use super::limits::Budget;
use super::node::Node;
use super::secrets::{MAX_KNOWN, is_secret};
use super::traefik::Labels;
use super::{ImportOptions, parent_of, placeholder};

/// With this many links between projects or more, the import adds a note about the links' memory use.
const MANY_LINKS: usize = 20;

/// What the import of one service needs to know about the others.
struct Context<'a> {
    root: &'a Path,
    repository: &'a Repository,
    /// Limits the total size of the files for `[files]`.
    file_budget: RefCell<Budget>,
    file: &'a Node,
    services: &'a [Service<'a>],
    main_service: &'a str,
    network: Network<'a>,
    /// The labels of all services.
    labels: Labels<'a>,
    is_traefik_restricted: bool,
    /// The names and values of the secrets of all services.
    secrets: Vec<(&'a str, &'a str)>,
}

/// Parses a Compose file into draft `temps.toml` files: the application's first, then one per dependency.
/// `is_found` says that the user named only the file's directory.
pub(super) fn parse(path: &Path, is_found: bool, options: &ImportOptions) -> Result<Vec<Draft>, String> {
    let root = parent_of(path);
    let mut application = Draft::default();
    let paths = selection::files(&mut application, path, is_found, options);
    let repository = Repository::around(root);
    let load::Application { file, variables, notes } = load::load(root, &repository, &paths)?;
    notes.into_iter().for_each(|note| application.add_note(note));
    let name = variables.get("COMPOSE_PROJECT_NAME").map(String::as_str).or(file["name"].text());
    let project = application.set_project_name(name, root);
    let (services, is_traefik_restricted) =
        selection::services(&mut application, &file, &variables, root, options)?;
    let ranked = selection::main_first(&mut application, layout::rank(&services, &project), options)?;
    selection::note_missing_application(&mut application, &ranked, &project, root);
    let variables = services.iter().flat_map(|service| service.node["environment"].entries());
    let literals = variables.filter_map(|(name, node)| Some((name, node.peek()?)));
    let secrets =
        literals.filter(|(name, value)| placeholder::first(value).is_none() && is_secret(name, Some(value)));
    let all_labels =
        file["services"].entries().flat_map(|(_, node)| [&node["labels"], &node["deploy"]["labels"]]);
    let context = Context {
        root,
        repository: &repository,
        file_budget: RefCell::default(),
        file: &file,
        services: &services,
        main_service: ranked[0].name,
        network: Network::new(&services),
        labels: Labels::new(all_labels),
        is_traefik_restricted,
        secrets: secrets.take(MAX_KNOWN).collect(),
    };
    let groups = layout::group(&ranked, &project, |service| context.network.is_addressed(service));
    let links: Vec<_> = groups.iter().map(|group| context.network.links_of(group, &groups)).collect();
    let mut directories = BTreeSet::new();
    let mut drafts = vec![application];
    drafts.extend(
        groups[1..].iter().map(|group| Draft::in_directory(build::directory(root, group, &mut directories))),
    );
    for ((draft, group), links) in drafts.iter_mut().zip(&groups).zip(&links) {
        import_group(draft, &context, group, links);
    }
    context.file_budget.borrow().check()?;
    network::add_links(&mut drafts, &context, &groups, &links);
    databases::offer_managed(&mut drafts[0], &context.network, &groups, &links);
    add_common_notes(&mut drafts, &file, &groups);

    let needs = |a: usize, b: usize| {
        let is_needed = |source: &&Service<'_>| {
            groups[b].services.iter().any(|target| context.network.needs(source, target))
        };
        a > 0 && groups[a].services.iter().any(is_needed)
    };
    let mut drafts: BTreeMap<_, _> = drafts.into_iter().enumerate().collect();
    Ok(layout::order_by_needs(groups.len(), needs).iter().filter_map(|index| drafts.remove(index)).collect())
}

fn import_group(
    draft: &mut Draft,
    context: &Context<'_>,
    group: &Group<'_>,
    links: &BTreeMap<&str, &Group<'_>>,
) {
    draft.set("project", "name", group.project.as_str());
    let variables = || group.services.iter().flat_map(|service| service.node["environment"].entries());
    variables().for_each(|(name, node)| draft.secrets.learn(name, node.peek()));
    for (name, value) in &context.secrets {
        draft.secrets.name_of(name, value);
    }
    draft.add_variables(variables());
    let owners = group
        .services
        .iter()
        .map(|s| (s.name, s.node["environment"].entries().map(|(name, _)| name).collect()));
    draft.note_shared_variables(&owners.collect::<Vec<_>>());
    build::import_build(draft, context.file, group);
    let (jobs, processes): (Vec<&Service<'_>>, Vec<_>) =
        group.services.iter().partition(|service| service.is_job);
    for service in &processes {
        let is_primary = service.name == group.primary().name;
        let name = draft.add_process(if is_primary {
            main_process_name(group, links, &processes)
        } else {
            service.name
        });
        import_service(draft, context, service, &name, is_primary && exposure::serves_http(context, service));
        if !is_primary {
            context.network.note_lost_names(draft, group, service, &name);
        }
    }
    health::set_default_timeout(draft, &processes);
    let order = layout::order_by_needs(jobs.len(), |a, b| jobs[a].depends_on(jobs[b]));
    process::import_jobs(
        draft,
        &order.into_iter().map(|index| jobs[index]).collect::<Vec<_>>(),
        context.root,
    );
    if processes.is_empty() {
        // A project needs a process.
        draft.set_http("web", false);
        draft.set_invocation(
            "processes.web",
            Some(&[]),
            &["sleep", "2147483647"].map(str::to_owned),
            context.root,
        );
        draft.add_note("This project exists only for its release command. Its process sleeps.");
    }
    for service in &group.services {
        mounts::import_mounts(draft, context, service);
    }
    mounts::note_shared_mounts(draft, group);
    draft.protect_volumes(group.primary().backing_port().is_some());
}

/// Returns `web`, unless a link or another process needs that name.
fn main_process_name(
    group: &Group<'_>,
    links: &BTreeMap<&str, &Group<'_>>,
    processes: &[&Service<'_>],
) -> &'static str {
    let is_free = |name: &&str| {
        // Processes reach each other by their names, so such a link is not needed.
        let is_own = |target: &&Group<'_>| target.project == group.project && processes.len() > 1;
        links.get(name).is_none_or(is_own) && processes[1..].iter().all(|other| other.name != *name)
    };
    ["web", "app"].into_iter().find(is_free).unwrap_or("main")
}

fn import_service(
    draft: &mut Draft,
    context: &Context<'_>,
    service: &Service<'_>,
    process: &str,
    http: bool,
) {
    let section = process_section(process);
    draft.set_http(process, http);
    process::import_process(draft, &section, service, context.root);
    let port = exposure::import_ports(draft, context, service, process, http);
    if http {
        exposure::import_routes(draft, context, service, port);
        health::import_request(draft, service, port);
    } else {
        health::import_command(draft, &section, service);
        if service.name == context.main_service {
            draft.add_note(format!(
                "{} seems to serve no HTTP, so it gets no address. If it does, set `http = true` and `port` in [{section}].",
                service.name
            ));
        }
    }
}

fn add_common_notes(drafts: &mut [Draft], file: &Node, groups: &[Group<'_>]) {
    let link_count: usize =
        drafts.iter().filter_map(|draft| Some(draft.get("network", "links")?.as_table()?.len())).sum();
    let application = &mut drafts[0];
    if link_count >= MANY_LINKS {
        application.add_note(format!(
            "The projects have {link_count} links, as the services of a network all reach each other. Each takes about 10 MB, so remove those that you do not need."
        ));
    }
    let mut projects_by_volume: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
    for (group, service) in
        groups.iter().flat_map(|group| group.services.iter().map(move |service| (group, service)))
    {
        for (target, source) in service.storage() {
            let is_named = !service.node["volumes"][target]["source"].is_null();
            projects_by_volume.entry(is_named.then_some(source)).or_default().insert(group.project.as_str());
        }
        // Mark `depends_on` as handled, because the import expresses it as the projects' deployment order.
        service.node["depends_on"].mark_entered();
        for (_, dependency) in service.node["depends_on"].entries() {
            dependency.mark_keys_used(&["condition", "required"]);
        }
        service.node["networks"].entries().for_each(|(_, network)| network.mark_entered());
        if service.node["container_name"].peek() == Some(service.name) {
            service.node["container_name"].mark_used();
        }
    }
    for (volume, projects) in projects_by_volume {
        if let Some(volume) = volume.filter(|_| projects.len() > 1) {
            let projects = Vec::from_iter(projects).join(", ");
            application.add_note(format!(
                "The volume {volume} is no longer shared: {projects} each have their own."
            ));
        }
    }
    for section in ["volumes", "networks"] {
        file[section].entries().for_each(|(_, declaration)| declaration.mark_entered());
    }
    // These have no effect in Compose.
    file["version"].mark_used();
    for owner in file["services"].entries().map(|(_, service)| service).chain([file]) {
        owner.entries().filter(|(key, _)| key.starts_with("x-")).for_each(|(_, node)| node.mark_used());
    }
    for (_, network) in
        file["networks"].entries().filter(|(_, network)| network["driver"].peek() == Some("bridge"))
    {
        network["driver"].mark_used();
    }
    application.notes.extend(file.notes());
}
