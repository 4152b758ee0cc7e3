//! Offers a managed database in place of a PostgreSQL service.

use std::collections::BTreeMap;

use super::layout::Group;
use crate::import::draft::Draft;

/// The images that a managed database can replace, each with the option that it then needs.
const IMAGES: [(&str, &str); 5] = [
    ("postgres", ""),
    ("postgresql", ""),
    ("pgautoupgrade", ""),
    ("pgvector", " --extension vector"),
    ("postgis", " --extension postgis"),
];

/// The database gets the name of the service's project, so the imported links lead to it unchanged. `links` has those of
/// each group.
pub(super) fn offer_managed(
    application: &mut Draft,
    groups: &[Group<'_>],
    links: &[BTreeMap<&str, &Group<'_>>],
) {
    for group in &groups[1..] {
        let (service, name) = (group.primary(), &group.project);
        let Some((_, option)) = IMAGES.iter().find(|(image, _)| *image == service.image_name) else {
            continue;
        };
        let client =
            groups.iter().zip(links).find(|(_, links)| links.values().any(|target| target.project == *name));
        let project = &client.map_or(&groups[0], |(client, _)| client).project;
        application.add_note(format!(
            "{} runs as one container without failover. As an alternative to deploying {name}, get managed PostgreSQL 17 with `temps databases create {name} --for {project} --replace{option}`. That sets DATABASE_URL, with another user and password; `temps databases import` loads dumps and SQL scripts.",
            service.name
        ));
    }
}
