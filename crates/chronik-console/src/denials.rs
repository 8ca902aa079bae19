//! The cluster view omits what its user may not describe. This tells such a topic or group from one that does not exist.

use std::sync::Arc;
use std::time::Duration;

use chronik_admin::{AdminError, Layout, require_visible_group};
use chronik_client::Deadline;

use crate::collector::Collector;
use crate::response::ConsoleResponse;
use crate::route::Page;

const TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the response if the user may not describe the topic or group of a page. As on the Kafka port, it does not
/// depend on whether that exists.
pub(crate) fn denial(collector: &Arc<Collector>, page: Page, name: &str) -> Option<ConsoleResponse> {
    let (client, deadline) = (collector.client().ok()?, Deadline::after(TIMEOUT));
    let error = if page == Page::Group {
        require_visible_group(&client, name, deadline).err()
    } else {
        Layout::fetch(&client, [name], deadline).err()
    };
    error
        .filter(|it| matches!(it, AdminError::NotPermitted { .. }))
        .map(|it| ConsoleResponse::failure(&it, 403))
}
