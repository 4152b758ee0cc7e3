//! Offers a managed database in place of a PostgreSQL, Redis or Valkey service.

use std::collections::{BTreeMap, BTreeSet};

use temps_core::model::DatabaseEngine::{self, Postgres, Valkey};

use super::layout::Group;
use super::network::Network;
use super::service::Service;
use crate::import::draft::Draft;
use crate::import::managed::Offer;

/// The images that a managed database can replace, with the engine and further flags of `temps databases create`.
const IMAGES: [(&str, DatabaseEngine, &str); 7] = [
    ("postgres", Postgres, ""),
    ("postgresql", Postgres, ""),
    ("pgautoupgrade", Postgres, ""),
    ("pgvector", Postgres, " --extension vector"),
    ("postgis", Postgres, " --extension postgis"),
    ("redis", Valkey, ""),
    ("valkey", Valkey, ""),
];

/// The database gets the name of the service's project, so the imported links lead to it unchanged. `links` has those of
/// each group.
pub(super) fn offer_managed(
    application: &mut Draft,
    network: &Network<'_>,
    groups: &[Group<'_>],
    links: &[BTreeMap<&str, &Group<'_>>],
) {
    let mut taken_variables = BTreeSet::new();
    for group in groups {
        let (service, name) = (group.primary(), &group.project);
        let Some((_, engine, flags)) = IMAGES.iter().find(|(image, ..)| *image == service.image_name) else {
            continue;
        };
        let client =
            groups.iter().zip(links).find(|(_, links)| links.values().any(|target| target.project == *name));
        let client = client.map_or(&groups[0], |(client, _)| client);
        let has_client = client.project != *name && !client.primary().is_supporting();
        let project = if has_client { client.project.as_str() } else { "APPLICATION" };
        let mut variable = engine.default_variable().to_owned();
        // If the project already uses this variable for another database, add the service's name as a suffix,
        // so that one URL does not overwrite the other.
        if !taken_variables.insert((project, variable.clone())) {
            let suffix = service.name.to_uppercase().replace(|c: char| !c.is_ascii_alphanumeric(), "_");
            variable = format!("{variable}_{suffix}");
        }
        let offer = Offer { engine: *engine, name, project, variable: &variable, flags }.describe();
        let mut sentences = vec![format!(
            "{} runs as one container without failover. As an alternative to deploying {name}, {offer}",
            service.name
        )];
        let mut outdated = variables_with_url(client, network, service);
        outdated.remove(variable.as_str());
        if !outdated.is_empty() {
            sentences.push(format!(
                "The old login in {} then fails: remove each, and set it to \"${{{variable}}}\" in [derived_env].",
                Vec::from_iter(outdated).join(", ")
            ));
        }
        if *engine == Valkey && service.configuration.contains("allkeys-") {
            sentences.push("This service evicts keys; add --cache if it holds no queue.".to_owned());
        }
        application.add_note(sentences.join(" "));
    }
}

/// Returns the names of the variables in `group` whose value is a URL that points to `target`.
fn variables_with_url<'a>(
    group: &Group<'a>,
    network: &Network<'_>,
    target: &Service<'_>,
) -> BTreeSet<&'a str> {
    let is_url =
        |value: &str| value.contains("://") && !value.contains(' ') && network.has_address_of(value, target);
    let variables = group.services.iter().flat_map(|service| service.node["environment"].entries());
    variables.filter(|(_, node)| node.peek().is_some_and(is_url)).map(|(name, _)| name).collect()
}
