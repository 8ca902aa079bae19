//! Builds the graph of a schema and its imports: finds the subschemas, and resolves the references.
//!
//! Nothing here recurses along references, and a URL is only ever a key in a map.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::ptr;

use jsonschema::uri;
use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, utf8_percent_encode};

use super::graph::{Graph, Id, Node};
use super::pattern::Patterns;
use super::values::Types;
use crate::error::SchemaError;
use crate::json::Json;
use crate::schema::Strictness;
use crate::text;

/// The subschemas of a schema and its imports.
const SUBSCHEMAS_MAX: usize = 100_000;
/// The size of a resolved `$id` or `$ref` without its fragment, in bytes.
const URI_BYTES_MAX: usize = 2_048;
/// The base of a document that has no absolute `$id`.
const DEFAULT_BASE: &str = "json-schema:///";
/// The characters that occur in the names of references, but not in URIs.
const NOT_IN_URIS: &AsciiSet = &CONTROLS
    .add(b' ')
    .add(b'"')
    .add(b'<')
    .add(b'>')
    .add(b'\\')
    .add(b'^')
    .add(b'`')
    .add(b'{')
    .add(b'|')
    .add(b'}');

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Draft {
    V4,
    V6,
    V7,
    V2019,
    V2020,
}

impl Draft {
    fn declared_by(schema: &Json) -> Option<Self> {
        let url = schema.get("$schema")?.as_str()?;
        let names = [
            ("/draft-04/", Self::V4),
            ("/draft-06/", Self::V6),
            ("/draft-07/", Self::V7),
            ("/draft/2019-09/", Self::V2019),
            ("/draft/2020-12/", Self::V2020),
        ];
        names.into_iter().find(|(name, _)| url.contains(name)).map(|(_, draft)| draft)
    }
}

/// A document, or a subschema with an `$id`.
struct Resource<'a> {
    root: &'a Json,
    base: String,
    draft: Draft,
    /// The resource that is the whole document. The schema itself is 0.
    document: usize,
}

/// A subschema and its resource.
#[derive(Clone, Copy)]
pub(super) struct Place<'a> {
    pub(super) json: &'a Json,
    pub(super) resource: usize,
}

/// A reference that is not resolved yet.
pub(super) struct Reference<'a> {
    pub(super) from: Id,
    /// The keyword's value.
    pub(super) place: Place<'a>,
    pub(super) is_dynamic: bool,
}

pub(super) struct Parser<'a> {
    strictness: Strictness,
    nodes: Vec<Node>,
    pub(super) patterns: Patterns,
    pub(super) references: VecDeque<Reference<'a>>,
    unread: VecDeque<(Id, Place<'a>)>,
    ids: HashMap<*const Json, Id>,
    resources: Vec<Resource<'a>>,
    resources_by_uri: BTreeMap<String, usize>,
    anchors: BTreeMap<(usize, String), Place<'a>>,
    dynamic_anchors: BTreeMap<(usize, String), Place<'a>>,
    /// The members of the objects that pointers have crossed.
    members: HashMap<*const Json, BTreeMap<&'a str, &'a Json>>,
}

pub(super) fn parse(
    root: &Json,
    imports: &[(&str, Json)],
    strictness: Strictness,
) -> Result<Graph, SchemaError> {
    let mut parser = Parser {
        strictness,
        nodes: vec![Node::default(), Node { types: Types::NONE, ..Node::default() }],
        patterns: Patterns::default(),
        references: VecDeque::new(),
        unread: VecDeque::new(),
        ids: HashMap::new(),
        resources: Vec::new(),
        resources_by_uri: BTreeMap::new(),
        anchors: BTreeMap::new(),
        dynamic_anchors: BTreeMap::new(),
        members: HashMap::new(),
    };
    let root = parser.add_document(root, DEFAULT_BASE)?;
    for (name, document) in imports {
        // A relative name may be used as it is, or relative to the schema's `$id`.
        let name = split_fragment(name).0;
        let uris = [DEFAULT_BASE, &parser.resources[0].base].map(|base| resolve(base, name));
        let resource = parser.resources.len();
        parser.add_document(document, uris[0].as_deref().unwrap_or(DEFAULT_BASE))?;
        for uri in uris.into_iter().flatten() {
            parser.resources_by_uri.entry(uri).or_insert(resource);
        }
    }
    for (index, resource) in parser.resources.iter().enumerate() {
        parser.resources_by_uri.entry(resource.base.clone()).or_insert(index);
    }
    // All known subschemas are read before a reference is resolved, because any of them may declare its target.
    loop {
        if let Some((id, place)) = parser.unread.pop_front() {
            let place = parser.enter(place);
            parser.nodes[id.0] = Node { is_target: parser.nodes[id.0].is_target, ..parser.read(id, place)? };
        } else if let Some(reference) = parser.references.pop_front() {
            parser.link(&reference)?;
        } else {
            break;
        }
    }
    parser.nodes.shrink_to_fit();
    let steps = parser.nodes.iter().map(|node| 2 + node.steps).sum();
    Ok(Graph { root, nodes: parser.nodes, patterns: parser.patterns, steps })
}

impl<'a> Parser<'a> {
    pub(super) fn draft(&self, place: Place<'a>) -> Draft {
        self.resources[place.resource].draft
    }

    /// Whether mistakes at this place are errors. Imports have been accepted before.
    pub(super) fn is_strict(&self, place: Place<'a>) -> bool {
        self.strictness == Strictness::New && self.resources[place.resource].document == 0
    }

    /// Reports a mistake in a new schema. In a stored schema, the caller ignores the keyword.
    pub(super) fn mistake(&self, place: Place<'a>, cause: &str) -> Result<(), SchemaError> {
        if !self.is_strict(place) {
            return Ok(());
        }
        let pointer = pointer_to(self.resources[0].root, place.json).unwrap_or_default();
        Err(SchemaError(format!("#{pointer}: {cause}")))
    }

    /// The id of a subschema, which is read later.
    pub(super) fn subschema(&mut self, place: Place<'a>) -> Result<Id, SchemaError> {
        match place.json {
            Json::Bool(true) => return Ok(Id::ANYTHING),
            Json::Bool(false) => return Ok(Id::NOTHING),
            Json::Object(_) => {}
            Json::Null | Json::Number(_) | Json::String(_) | Json::Array(_) => {
                return self.mistake(place, "a schema must be an object or a boolean").map(|()| Id::ANYTHING);
            }
        }
        let next = Id(self.nodes.len());
        let id = *self.ids.entry(ptr::from_ref(place.json)).or_insert(next);
        if SUBSCHEMAS_MAX < self.ids.len() {
            return Err(SchemaError(format!(
                "the schema and its references exceed the limit of {SUBSCHEMAS_MAX} subschemas"
            )));
        }
        if id == next {
            self.nodes.push(Node::default());
            self.unread.push_back((id, place));
        }
        Ok(id)
    }

    fn add_document(&mut self, root: &'a Json, uri: &str) -> Result<Id, SchemaError> {
        let inherited = self.resources.first().map_or(Draft::V7, |schema| schema.draft);
        let draft = Draft::declared_by(root).unwrap_or(inherited);
        let base = declared_id(root, draft).and_then(|id| resolve(uri, split_fragment(id).0));
        let resource = self.resources.len();
        self.resources.push(Resource {
            root,
            base: base.unwrap_or_else(|| uri.to_owned()),
            draft,
            document: resource,
        });
        self.subschema(Place { json: root, resource })
    }

    /// Registers a subschema's `$id` and anchors, and returns it in the resource that its keywords belong to.
    fn enter(&mut self, mut place: Place<'a>) -> Place<'a> {
        let (json, outer) = (place.json, &self.resources[place.resource]);
        let (uri, anchor) = split_fragment(declared_id(json, outer.draft).unwrap_or_default());
        if !uri.is_empty()
            && !ptr::eq(outer.root, json)
            && let Some(base) = resolve(&outer.base, uri)
        {
            let (draft, document) = (Draft::declared_by(json).unwrap_or(outer.draft), outer.document);
            place.resource = self.resources.len();
            self.resources_by_uri.entry(base.clone()).or_insert(place.resource);
            self.resources.push(Resource { root: json, base, draft, document });
        }
        let dynamic = json.get("$dynamicAnchor").and_then(Json::as_str);
        for name in [Some(anchor), json.get("$anchor").and_then(Json::as_str), dynamic].into_iter().flatten()
        {
            if !name.is_empty() {
                self.anchors.entry((place.resource, name.to_owned())).or_insert(place);
            }
        }
        if let Some(name) = dynamic_anchor(json) {
            self.dynamic_anchors.entry((place.resource, name.to_owned())).or_insert(place);
        }
        place
    }

    fn link(&mut self, reference: &Reference<'a>) -> Result<(), SchemaError> {
        let text = reference.place.json.as_str().unwrap_or_default();
        let (uri, fragment) = split_fragment(text);
        let Some(resource) = self.find_resource(reference.place.resource, uri) else {
            let cause = format!(
                "the reference {} is not declared; register that schema, and add it to \"references\" with the name {}",
                text::excerpt(text),
                text::excerpt(uri)
            );
            return self.mistake(reference.place, &cause);
        };
        let fragment = percent_decode_str(fragment).decode_utf8_lossy().into_owned();
        // Generators give subschemas an `$id`, and still write pointers from the document's root.
        let document = self.resources[resource].document;
        let Some(mut target) = self.find(resource, &fragment).or_else(|| self.find(document, &fragment))
        else {
            let cause = format!("the target of the reference {} does not exist", text::excerpt(text));
            return self.mistake(reference.place, &cause);
        };
        if reference.is_dynamic && self.dynamic_anchors.contains_key(&(target.resource, fragment.clone())) {
            // The schema's own resource is the outermost of every dynamic scope.
            target = self.dynamic_anchors.get(&(0, fragment)).copied().unwrap_or(target);
        }
        if !matches!(target.json, Json::Object(_) | Json::Bool(_)) {
            let cause = format!("the target of the reference {} is not a schema", text::excerpt(text));
            return self.mistake(reference.place, &cause);
        }
        let target = self.subschema(target)?;
        self.nodes[reference.from.0].all_of.push(target);
        self.nodes[target.0].is_target = true;
        Ok(())
    }

    fn find_resource(&self, from: usize, uri: &str) -> Option<usize> {
        if uri.is_empty() {
            return Some(from);
        }
        let bases = [&self.resources[from].base, DEFAULT_BASE];
        bases.into_iter().find_map(|base| self.resources_by_uri.get(&resolve(base, uri)?).copied())
    }

    /// The value that a pointer or an anchor names.
    fn find(&mut self, resource: usize, fragment: &str) -> Option<Place<'a>> {
        let mut json = self.resources[resource].root;
        if !fragment.is_empty() && !fragment.starts_with('/') {
            return self.anchors.get(&(resource, fragment.to_owned())).copied();
        }
        for segment in fragment.split('/').skip(1) {
            json = if let Some(members) = json.as_object() {
                let index = || members.iter().map(|(name, member)| (name.as_str(), member)).collect();
                let members = self.members.entry(ptr::from_ref(json)).or_insert_with(index);
                members.get(segment.replace("~1", "/").replace("~0", "~").as_str()).copied()?
            } else {
                json.as_array()?.get(segment.parse::<usize>().ok()?)?
            };
        }
        Some(Place { json, resource })
    }
}

fn declared_id(schema: &Json, draft: Draft) -> Option<&str> {
    schema.get("$id").or_else(|| schema.get("id").filter(|_| draft == Draft::V4))?.as_str()
}

/// The name of a subschema's dynamic anchor. A recursive anchor has the empty name.
fn dynamic_anchor(schema: &Json) -> Option<&str> {
    let recursive = (schema.get("$recursiveAnchor") == Some(&Json::Bool(true))).then_some("");
    schema.get("$dynamicAnchor").and_then(Json::as_str).or(recursive)
}

fn split_fragment(reference: &str) -> (&str, &str) {
    reference.split_once('#').unwrap_or((reference, ""))
}

fn resolve(base: &str, reference: &str) -> Option<String> {
    let reference = utf8_percent_encode(reference, NOT_IN_URIS).to_string();
    let resolved = uri::resolve_against(&uri::from_str(base).ok()?.borrow(), &reference).ok()?;
    Some(resolved.into_string()).filter(|resolved| resolved.len() <= URI_BYTES_MAX)
}

/// The JSON pointer to a value inside another.
fn pointer_to(json: &Json, target: &Json) -> Option<String> {
    if ptr::eq(json, target) {
        return Some(String::new());
    }
    let mut members = json.as_object().into_iter().flatten();
    let mut items = json.as_array().into_iter().flatten().enumerate();
    members
        .find_map(|(name, member)| {
            pointer_to(member, target).map(|rest| format!("/{}{rest}", text::segment(name)))
        })
        .or_else(|| items.find_map(|(at, item)| pointer_to(item, target).map(|rest| format!("/{at}{rest}"))))
}
