//! The data of the ACL, user and quota pages. It is fetched on demand, with the console user's permissions.

use std::sync::Arc;
use std::time::Duration;

use chronik_admin::{AclBinding, AdminError, format_quota, list_acls, list_quotas, list_users};
use chronik_client::{Client, Deadline};
use serde_json::{Value, json};

use crate::collector::Collector;
use crate::query::Query;
use crate::response::ConsoleResponse;
use crate::route::AccessList;
use crate::search::Search;

/// The maximum number of rows in a response. `skip` selects later ones.
const ROWS_MAX: usize = 100;
/// The timeout for fetching a list.
const LIST_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns one page of a list.
pub(crate) fn handle(collector: &Arc<Collector>, list: AccessList, query: &Query) -> ConsoleResponse {
    let search = match Search::of(query, ROWS_MAX) {
        Ok(search) => search,
        Err(reason) => return ConsoleResponse::error(400, &reason),
    };
    let client = match collector.client() {
        Ok(client) => client,
        Err(reason) => return ConsoleResponse::error(503, &reason),
    };
    match fetch(&client, list, &search) {
        Ok(data) => ConsoleResponse::json(&data),
        Err(AdminError::NoAuthorizer { .. }) => ConsoleResponse::json(
            &json!({ "acls": [], "count": 0, "found_count": 0, "skip": 0, "has_authorizer": false }),
        ),
        Err(error) => ConsoleResponse::failure(&error, 409),
    }
}

fn fetch(client: &Client, list: AccessList, search: &Search) -> Result<Value, AdminError> {
    let deadline = Deadline::after(LIST_TIMEOUT);
    Ok(match list {
        AccessList::Acls => {
            let text = |AclBinding(acl): &AclBinding| {
                let (entry, pattern) = (&acl.entry, &acl.pattern);
                let names = [entry.permission.name(), entry.operation.name(), pattern.resource_type.name()];
                let names = names.join(" ");
                format!("{} {} {names} {} {}", entry.principal, entry.host, pattern.name, pattern.pattern_type.name())
            };
            let mut data = search.page("acls", list_acls(client, deadline)?, text, |acls| acls);
            data["has_authorizer"] = json!(true);
            data
        }
        AccessList::Users => search.page("users", list_users(client, deadline)?, |user| user.user.clone(), |users| users),
        AccessList::Quotas => search.page("quotas", list_quotas(client, deadline)?, |quota| quota.entity.to_string(), |quotas| {
            let shown = quotas.into_iter().map(|quota| {
                let texts = quota.values.iter().map(|(key, value)| (key.clone(), json!(format_quota(key, *value))));
                json!({ "entity": quota.entity, "values": quota.values, "texts": Value::Object(texts.collect()) })
            });
            shown.collect()
        }),
    })
}
