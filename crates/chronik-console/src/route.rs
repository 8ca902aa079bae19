//! The routes of the JSON API. Only this file matches paths.

use chronik_admin::schemas::Part;

use crate::Console;
use crate::query::decode;

/// What a request does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Route {
    Page(Page),
    Records,
    Record,
    Download(Part),
    Decoded(Part),
    TopicConfigs,
    NodeConfigs,
    ResetPlan,
    Schemas(SchemaPage),
    Tables,
    Links,
    List(AccessList),
    Clients,
    Events,
    RemoteStorage,
    Write(Write),
    CheckSchema,
    RegisterSchema,
    Change(Change),
}

/// The data that is built from the cluster view, and can therefore be watched.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Page {
    Overview,
    Topics,
    Topic,
    Groups,
    Group,
    Nodes,
    /// A heartbeat for pages that fetch their data with separate requests.
    Pulse,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SchemaPage {
    List,
    Subject,
    Version,
    Id,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AccessList {
    Acls,
    Users,
    Quotas,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Write {
    Record,
    Encoded,
    Replay,
    ReplayPlan,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    CreateTopic,
    SetConfig,
    AddPartitions,
    SetReplicas,
    Trim,
    DeleteTopic,
    ResetGroup,
    DeleteGroup,
    CancelMoves,
    Access(AccessChange),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AccessChange {
    CreateAcls,
    DeleteAcls,
    CreateUser,
    SetPassword,
    DeleteUser,
    SetQuotas,
}

/// A segment in braces is a parameter. Subjects and users are not in paths, because a browser drops a segment such as `..`.
#[rustfmt::skip]
const ROUTES: &[(&str, &str, Route)] = &[
    ("GET", "overview", Route::Page(Page::Overview)),
    ("GET", "pulse", Route::Page(Page::Pulse)),
    ("GET", "topics", Route::Page(Page::Topics)),
    ("GET", "topics/{topic}", Route::Page(Page::Topic)),
    ("GET", "topics/{topic}/configs", Route::TopicConfigs),
    ("GET", "topics/{topic}/records", Route::Records),
    ("GET", "topics/{topic}/records/{partition}/{offset}", Route::Record),
    ("GET", "topics/{topic}/records/{partition}/{offset}/key", Route::Download(Part::Key)),
    ("GET", "topics/{topic}/records/{partition}/{offset}/value", Route::Download(Part::Value)),
    ("GET", "topics/{topic}/records/{partition}/{offset}/key/decoded", Route::Decoded(Part::Key)),
    ("GET", "topics/{topic}/records/{partition}/{offset}/value/decoded", Route::Decoded(Part::Value)),
    ("GET", "groups", Route::Page(Page::Groups)),
    ("GET", "groups/{group}", Route::Page(Page::Group)),
    ("GET", "groups/{group}/reset", Route::ResetPlan),
    ("GET", "nodes", Route::Page(Page::Nodes)),
    ("GET", "nodes/{node}/configs", Route::NodeConfigs),
    ("GET", "schemas", Route::Schemas(SchemaPage::List)),
    ("GET", "schemas/subject", Route::Schemas(SchemaPage::Subject)),
    ("GET", "schemas/version", Route::Schemas(SchemaPage::Version)),
    ("GET", "schemas/id", Route::Schemas(SchemaPage::Id)),
    ("GET", "tables", Route::Tables),
    ("GET", "tables/{table}", Route::Tables),
    ("GET", "links", Route::Links),
    ("GET", "acls", Route::List(AccessList::Acls)),
    ("GET", "users", Route::List(AccessList::Users)),
    ("GET", "quotas", Route::List(AccessList::Quotas)),
    ("GET", "clients", Route::Clients),
    ("GET", "events", Route::Events),
    ("GET", "remote-storage", Route::RemoteStorage),
    ("POST", "topics", Route::Change(Change::CreateTopic)),
    ("POST", "topics/{topic}/configs", Route::Change(Change::SetConfig)),
    ("POST", "topics/{topic}/partitions", Route::Change(Change::AddPartitions)),
    ("POST", "topics/{topic}/replicas", Route::Change(Change::SetReplicas)),
    ("POST", "topics/{topic}/trim", Route::Change(Change::Trim)),
    ("POST", "topics/{topic}/delete", Route::Change(Change::DeleteTopic)),
    ("POST", "topics/{topic}/records", Route::Write(Write::Record)),
    ("POST", "topics/{topic}/records/encoded", Route::Write(Write::Encoded)),
    ("POST", "topics/{topic}/records/replay", Route::Write(Write::Replay)),
    ("POST", "topics/{topic}/records/replay/plan", Route::Write(Write::ReplayPlan)),
    ("POST", "groups/{group}/reset", Route::Change(Change::ResetGroup)),
    ("POST", "groups/{group}/delete", Route::Change(Change::DeleteGroup)),
    ("POST", "moves/cancel", Route::Change(Change::CancelMoves)),
    ("POST", "schemas", Route::RegisterSchema),
    ("POST", "schemas/check", Route::CheckSchema),
    ("POST", "acls", Route::Change(Change::Access(AccessChange::CreateAcls))),
    ("POST", "acls/delete", Route::Change(Change::Access(AccessChange::DeleteAcls))),
    ("POST", "users", Route::Change(Change::Access(AccessChange::CreateUser))),
    ("POST", "users/password", Route::Change(Change::Access(AccessChange::SetPassword))),
    ("POST", "users/delete", Route::Change(Change::Access(AccessChange::DeleteUser))),
    ("POST", "quotas", Route::Change(Change::Access(AccessChange::SetQuotas))),
];

/// What a route does with the cluster's data. It decides the route's audit event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// It reads metadata or schemas.
    Describe,
    /// It reads a topic's records.
    ReadRecords,
    /// It appends records.
    WriteRecords,
    /// It changes anything else.
    Change,
}

impl Route {
    const fn effect(self) -> Effect {
        match self {
            Self::Page(_)
            | Self::TopicConfigs
            | Self::NodeConfigs
            | Self::ResetPlan
            | Self::Schemas(_)
            | Self::CheckSchema
            | Self::Tables
            | Self::Links
            | Self::List(_)
            | Self::Clients
            | Self::Events
            | Self::RemoteStorage => Effect::Describe,
            Self::Records
            | Self::Record
            | Self::Download(_)
            | Self::Decoded(_)
            | Self::Write(Write::ReplayPlan) => Effect::ReadRecords,
            Self::Write(Write::Record | Write::Encoded | Write::Replay) => Effect::WriteRecords,
            Self::RegisterSchema | Self::Change(_) => Effect::Change,
        }
    }

    /// Whether a request may hold much memory, and therefore needs a reader permit.
    pub(crate) fn needs_permit(self) -> bool {
        self.effect() == Effect::ReadRecords
            || matches!(self, Self::Write(Write::Replay) | Self::Schemas(_) | Self::ResetPlan | Self::Tables)
    }
}

/// The route of a request, with the parameters in its path.
#[derive(Clone, Debug)]
pub struct RouteMatch {
    pub(crate) route: Route,
    template: &'static str,
    /// Each name with its decoded value.
    parameters: Vec<(&'static str, String)>,
}

impl RouteMatch {
    /// Finds the route of a method and a path that starts with [`Console::API`].
    pub fn find(method: &str, path: &str) -> Option<Self> {
        let method = if method == "HEAD" { "GET" } else { method };
        let segments: Vec<String> = path.strip_prefix(Console::API)?.split('/').map(decode).collect();
        ROUTES.iter().filter(|(other, ..)| *other == method).find_map(|&(_, template, route)| {
            let (mut rest, mut parameters) = (segments.iter(), Vec::new());
            for expected in template.split('/') {
                let segment = rest.next()?;
                match expected.strip_prefix('{').and_then(|name| name.strip_suffix('}')) {
                    Some(name) => parameters.push((name, segment.clone())),
                    None if expected == segment => {}
                    None => return None,
                }
            }
            rest.next().is_none().then_some(Self { route, template, parameters })
        })
    }

    /// The method and the template of every route.
    pub fn templates() -> impl Iterator<Item = (&'static str, &'static str)> {
        ROUTES.iter().map(|&(method, template, _)| (method, template))
    }

    /// The path after [`Console::API`] with the names of its parameters, as in `topics/{topic}/records`.
    pub fn template(&self) -> &'static str {
        self.template
    }

    /// What the route does.
    pub fn effect(&self) -> Effect {
        self.route.effect()
    }

    /// Whether an event stream can send the route's data.
    pub fn is_watchable(&self) -> bool {
        matches!(self.route, Route::Page(_))
    }

    /// The type and the name of the object in the path, such as a topic.
    pub fn object(&self) -> Option<(&'static str, &str)> {
        self.parameters.first().map(|(kind, name)| (*kind, name.as_str()))
    }

    /// The value of a parameter. It is empty if the route has none at this index.
    pub(crate) fn parameter(&self, index: usize) -> &str {
        self.parameters.get(index).map_or("", |(_, value)| value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_template_leads_to_its_own_route() {
        for &(method, template, route) in ROUTES {
            let found = RouteMatch::find(method, &format!("{}{template}", Console::API)).unwrap();
            assert_eq!((found.route, found.template()), (route, template));
            assert!(method == "POST" || matches!(found.effect(), Effect::Describe | Effect::ReadRecords));
        }
    }

    #[test]
    fn parameters_are_decoded_and_other_paths_have_no_route() {
        let found = RouteMatch::find("HEAD", "/api/v1/groups/a%2Fb/reset").unwrap();
        assert_eq!((found.route, found.object()), (Route::ResetPlan, Some(("group", "a/b"))));
        for path in ["/api/v1/", "/api/v1/topics/a/delete", "/api/v1/nodes/1", "/api/v1/acls/", "/topics"] {
            assert!(RouteMatch::find("GET", path).is_none(), "{path}");
        }
    }
}
