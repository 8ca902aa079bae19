//! The routes with which clients read the catalog.

/// A path below `/iceberg`.
#[derive(Clone, Copy)]
pub(super) enum Route<'a> {
    Config,
    Namespaces,
    Namespace(&'a str),
    Tables(&'a str),
    /// The namespace and the name.
    Table(&'a str, &'a str),
}

impl<'a> Route<'a> {
    pub(super) fn of(path: &[&'a str]) -> Option<Self> {
        Some(match *path {
            ["v1", "config"] => Self::Config,
            ["v1", "namespaces"] => Self::Namespaces,
            ["v1", "namespaces", namespace] => Self::Namespace(namespace),
            ["v1", "namespaces", namespace, "tables"] => Self::Tables(namespace),
            ["v1", "namespaces", namespace, "tables", name] => Self::Table(namespace, name),
            _ => return None,
        })
    }

    /// Names the route in the audit log.
    pub(super) const fn template(self) -> &'static str {
        match self {
            Self::Config => "/iceberg/v1/config",
            Self::Namespaces => "/iceberg/v1/namespaces",
            Self::Namespace(_) => "/iceberg/v1/namespaces/{namespace}",
            Self::Tables(_) => "/iceberg/v1/namespaces/{namespace}/tables",
            Self::Table(..) => "/iceberg/v1/namespaces/{namespace}/tables/{table}",
        }
    }
}
