//! Authorization scopes. A scope is the resource that an operation applies to, and determines which of the
//! caller's roles is checked.

/// The resource that a request applies to. The `Debug` form is part of stored idempotency keys, so do not
/// rename the variants.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scope<'a> {
    /// The cluster itself. Requires a cluster-wide role.
    Cluster,
    /// A list of resources from all projects. The handler returns only the resources that the caller may see.
    Listing,
    /// A resource outside any project, such as a bundle that is not deployed yet. A role in any project is
    /// enough.
    Anywhere,
    /// A project, by name.
    Project(&'a str),
    /// The project of a database, which the deployers of its applications may also view.
    LinkedProject(&'a str),
    /// A deployment, by number.
    Deployment(u64),
    /// An instance, by number.
    Instance(u64),
    /// An application's domain name.
    Domain(&'a str),
}
