//! Submits every form of the dashboard in Chromium. Each subject has a file with the names of its forms and their
//! cases. [`discovery`] fails if a form is in none of them.

mod access;
mod backups;
mod databases;
mod deployments;
mod discovery;
mod domains;
mod nodes;
mod pages;
mod projects;
mod walk;

const SUBJECTS: [&[&str]; 7] = [
    access::FORMS,
    backups::FORMS,
    databases::FORMS,
    deployments::FORMS,
    domains::FORMS,
    nodes::FORMS,
    projects::FORMS,
];
