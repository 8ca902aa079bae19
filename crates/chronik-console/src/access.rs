//! The data of the ACL, user and quota pages. It is fetched on demand, with the console user's permissions.

use std::sync::Arc;
use std::time::Duration;

use chronik_admin::{AclBinding, AdminError, format_quota, list_acls, list_quotas, list_users};
use chronik_client::{Client, Deadline};
use serde::Serialize;
use serde_json::{Value, json};

use crate::collector::Collector;
use crate::query::Query;
use crate::response::ConsoleResponse;

/// The maximum number of rows in a response. `skip` selects later ones.
const ROWS_MAX: usize = 100;
/// The timeout for fetching a list.
const LIST_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the list `acls`, `users` or `quotas`.
pub(crate) fn handle(collector: &Arc<Collector>, list: &str, query: &Query) -> ConsoleResponse {
    let skip = match query.number("skip") {
        Ok(skip) => skip.unwrap_or(0),
        Err(reason) => return ConsoleResponse::error(400, &reason),
    };
    let client = match collector.client() {
        Ok(client) => client,
        Err(reason) => return ConsoleResponse::error(503, &reason),
    };
    let search = Search { words: query.get("find").unwrap_or_default().to_lowercase(), skip };
    match fetch(&client, list, &search) {
        Ok(data) => ConsoleResponse::json(&data),
        Err(AdminError::NoAuthorizer { .. }) => ConsoleResponse::json(
            &json!({ "acls": [], "count": 0, "found_count": 0, "skip": 0, "has_authorizer": false }),
        ),
        Err(error) => ConsoleResponse::failure(&error, 502),
    }
}

fn fetch(client: &Client, list: &str, search: &Search) -> Result<Value, AdminError> {
    let deadline = Deadline::after(LIST_TIMEOUT);
    Ok(match list {
        "acls" => {
            let text = |AclBinding(acl): &AclBinding| {
                let (entry, pattern) = (&acl.entry, &acl.pattern);
                let names = [entry.permission.name(), entry.operation.name(), pattern.resource_type.name()];
                let names = names.join(" ");
                format!("{} {} {names} {} {}", entry.principal, entry.host, pattern.name, pattern.pattern_type.name())
            };
            let mut data = search.page(list, list_acls(client, deadline)?, text, |acl| acl);
            data["has_authorizer"] = json!(true);
            data
        }
        "users" => search.page(list, list_users(client, deadline)?, |user| user.user.clone(), |user| user),
        _ => search.page(
            list,
            list_quotas(client, deadline)?,
            |quota| quota.entity.to_string(),
            |quota| {
                let texts = quota.values.iter().map(|(key, value)| (key.clone(), json!(format_quota(key, *value))));
                json!({ "entity": quota.entity, "values": quota.values, "texts": Value::Object(texts.collect()) })
            },
        ),
    })
}

/// A search within a list, and the position in its results.
struct Search {
    /// The lowercase words that a row must all contain.
    words: String,
    skip: usize,
}

impl Search {
    /// Returns one page of the matching rows under `name`. A position past the end selects the last page.
    fn page<T, R: Serialize>(
        &self,
        name: &str,
        mut rows: Vec<T>,
        text: impl Fn(&T) -> String,
        shown: impl Fn(T) -> R,
    ) -> Value {
        let count = rows.len();
        rows.retain(|row| {
            let text = text(row).to_lowercase();
            self.words.split_whitespace().all(|word| text.contains(word))
        });
        let found = rows.len();
        let skip = if self.skip < found { self.skip } else { found.saturating_sub(1) / ROWS_MAX * ROWS_MAX };
        let rows: Vec<R> = rows.into_iter().skip(skip).take(ROWS_MAX).map(shown).collect();
        json!({ name: rows, "count": count, "found_count": found, "skip": skip, "page_size": ROWS_MAX })
    }
}
