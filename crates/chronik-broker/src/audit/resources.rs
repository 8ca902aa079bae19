//! Renders clients' text as JSON that stays on one line of a bounded size (AUDIT-2).

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

/// The maximum length of a string. A longer one ends with `…`.
pub(super) const TEXT_BYTES_MAX: usize = 1_024;
/// The maximum size of a resource's data. A resource with more is listed several times, each with a part.
const DATA_BYTES_MAX: usize = 16 << 10;
/// The maximum size of a line's resources. Further ones continue in another event.
const LIST_BYTES_MAX: usize = 32 << 10;

/// The resources of an event. They are rendered at once, because a request can have very many.
#[derive(Debug, Default)]
pub(crate) struct Resources {
    /// The resources and their partitions, without other data.
    pub(super) names: BTreeSet<String>,
    /// The offsets in their data, by resource and partition.
    offsets: BTreeMap<String, BTreeMap<i64, i64>>,
    /// The group whose offsets change. Every line begins with it.
    group: Option<String>,
    rendered: Vec<String>,
}

impl Resources {
    pub(crate) fn one(kind: &str, name: &str, data: Value) -> Self {
        let mut resources = Self::default();
        resources.push(kind, name, data);
        resources
    }

    pub(crate) fn in_group(group: &str) -> Self {
        let mut resources = Self::one("group", group, Value::Null);
        resources.group = resources.rendered.pop();
        resources
    }

    /// Adds a resource. `data` is an object or null.
    pub(crate) fn push(&mut self, kind: &str, name: &str, data: Value) {
        let resource = to_json(json!({ "type": kind.to_ascii_lowercase(), "name": name }));
        let partitions = data["partitions"].as_array().into_iter().flatten();
        let offset = |it: &Value| it["partition"].as_i64().zip(it["offset"].as_i64());
        let mut offsets = partitions.clone().filter_map(offset).peekable();
        if offsets.peek().is_some() {
            self.offsets.entry(resource.clone()).or_default().extend(offsets);
        }
        let partitions: BTreeSet<_> = partitions.filter_map(|it| it["partition"].as_i64()).collect();
        self.names.insert(format!("{resource}{partitions:?}"));
        if data.is_null() {
            self.rendered.push(resource);
        } else {
            self.push_parts(&resource, truncate(data));
        }
    }

    /// The offsets of all partitions. Equal `names` give the same order.
    pub(super) fn offsets(&self) -> Vec<i64> {
        self.offsets.values().flat_map(BTreeMap::values).copied().collect()
    }

    /// Halves the largest member of `data` until the parts fit.
    fn push_parts(&mut self, resource: &str, mut data: Value) {
        let text = to_line(&data);
        let members = data.as_object().filter(|_| DATA_BYTES_MAX < text.len()).into_iter().flatten();
        let Some(key) = members.max_by_key(|(_, value)| to_line(value).len()).map(|(key, _)| key.clone())
        else {
            return self.rendered.push(extend(resource, &format!("\"data\":{text}")));
        };
        let largest = data[&key].take();
        let halves: Vec<Value> = if let Some(items) = largest.as_array().filter(|it| 1 < it.len()) {
            items.chunks(items.len().div_ceil(2)).map(Value::from).collect()
        } else if let Some(members) = largest.as_object().filter(|it| 1 < it.len()) {
            let members: Vec<_> = members.clone().into_iter().collect();
            members.chunks(members.len().div_ceil(2)).map(|half| half.iter().cloned().collect()).collect()
        } else {
            vec!["…".into()]
        };
        // Only the first part has the other members, so that two long lists do not multiply.
        for half in halves {
            data[&key] = half;
            self.push_parts(resource, data.take());
        }
    }

    /// Returns as many copies of `event` as the resources need.
    pub(super) fn attach(&self, event: Value) -> Vec<String> {
        let (event, mut lines, mut rest) = (to_json(event), Vec::new(), self.rendered.iter().peekable());
        while let Some(first) = rest.next() {
            let mut list =
                self.group.as_ref().map_or_else(|| first.clone(), |group| format!("{group},{first}"));
            while let Some(next) = rest.next_if(|next| list.len() + next.len() < LIST_BYTES_MAX) {
                list.extend([",", next]);
            }
            lines.push(extend(&event, &format!("\"resources\":[{list}]")));
        }
        lines
    }
}

/// Adds members to a rendered object that is not empty.
pub(super) fn extend(object: &str, members: &str) -> String {
    [object.strip_suffix('}').unwrap_or(object), ",", members, "}"].concat()
}

pub(super) fn to_json(value: Value) -> String {
    to_line(&truncate(value))
}

/// JSON allows these characters in a string, but some readers end a line at them.
fn to_line(value: &Value) -> String {
    let text = value.to_string();
    if text.is_ascii() {
        return text;
    }
    text.replace('\u{85}', "\\u0085").replace('\u{2028}', "\\u2028").replace('\u{2029}', "\\u2029")
}

fn truncate(value: Value) -> Value {
    let shorten = |mut text: String| {
        if TEXT_BYTES_MAX < text.len() {
            text.truncate(text.floor_char_boundary(TEXT_BYTES_MAX));
            text.push('…');
        }
        text
    };
    match value {
        Value::String(text) => shorten(text).into(),
        Value::Array(items) => items.into_iter().map(truncate).collect(),
        Value::Object(members) => {
            members.into_iter().map(|(key, value)| (shorten(key), truncate(value))).collect()
        }
        Value::Null | Value::Bool(_) | Value::Number(_) => value,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_lists_are_split_into_bounded_lines_without_a_loss() {
        let numbers: Vec<Value> = (0..20_000).map(Value::from).collect();
        let mut resources = Resources::in_group(&"\u{2028}\n\u{85}\u{2029}".repeat(5_000));
        resources.push("topic", "t", json!({ "a": numbers, "b": numbers }));
        let mut found = [Vec::new(), Vec::new()];
        for line in resources.attach(json!({ "class_uid": 1 })) {
            assert!(
                line.len() < LIST_BYTES_MAX + 100 && !line.contains(['\n', '\u{85}', '\u{2028}', '\u{2029}'])
            );
            let event: Value = serde_json::from_str(&line).unwrap();
            assert_eq!(event["resources"][0]["type"], "group");
            for resource in event["resources"].as_array().unwrap() {
                for (key, found) in ["a", "b"].into_iter().zip(&mut found) {
                    found.extend(resource["data"][key].as_array().into_iter().flatten().cloned());
                }
            }
        }
        assert!(found.iter().all(|found| *found == numbers));
    }
}
