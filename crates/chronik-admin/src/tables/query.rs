//! Example queries for `DuckDB`.

use chronik_client::{Client, Deadline};

use super::{IcebergTable, WRITER_TIMEOUT};
use crate::http_port::http_addresses;
use crate::probe::cluster_operations;

/// Returns the URL of a node's REST catalog, if the user may look up its HTTP port.
pub fn catalog_url(client: &Client, deadline: Deadline) -> Option<String> {
    let deadline = deadline.at_most(WRITER_TIMEOUT);
    // A denied request would be written to the audit log.
    cluster_operations(client, deadline).filter(|operations| operations.may_describe_configs())?;
    let addresses = http_addresses(client, deadline).into_values().flatten();
    let address = addresses.min_by_key(|address| address.host != client.entry().host)?;
    Some(format!("{}://{address}/iceberg", if client.security().has_tls() { "https" } else { "http" }))
}

/// Returns the statements that read a topic's table through the catalog at `url`.
pub fn catalog_query(url: &str, topic: &str, is_secured: bool) -> Vec<String> {
    let tokens = quoted(&format!("{url}/v1/oauth/tokens"), "'");
    let login = if is_secured {
        &format!("CLIENT_ID 'USER', CLIENT_SECRET 'PASSWORD', OAUTH2_SERVER_URI {tokens}")
    } else {
        "AUTHORIZATION_TYPE 'none'"
    };
    let is_plain = topic.chars().all(|char| char.is_ascii_lowercase() || char == '_');
    let name = if is_plain { topic.to_owned() } else { quoted(topic, "\"") };
    vec![
        format!("ATTACH '' AS c (TYPE iceberg, ENDPOINT {}, {login});", quoted(url, "'")),
        format!("SELECT count(*) FROM c.kafka.{name};"),
    ]
}

impl IcebergTable {
    /// Returns the statements that read the table: through the catalog if that lists it, or else by path.
    pub fn query(&self, catalog_url: Option<&str>, is_secured: bool) -> Vec<String> {
        match catalog_url.filter(|_| self.has_topic) {
            Some(url) => catalog_query(url, self.name(), is_secured),
            None => vec![format!("SELECT count(*) FROM iceberg_scan({});", quoted(&self.location, "'"))],
        }
    }
}

fn quoted(text: &str, quote: &str) -> String {
    format!("{quote}{}{quote}", text.replace(quote, &quote.repeat(2)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_quoted_and_the_table_of_a_deleted_topic_is_read_by_path() {
        let mut table = IcebergTable {
            topic: Some("a.b-c".to_owned()),
            location: "file:///it's".to_owned(),
            ..Default::default()
        };
        assert_eq!(
            table.query(Some("http://a"), false),
            ["SELECT count(*) FROM iceberg_scan('file:///it''s');"]
        );
        table.has_topic = true;
        assert_eq!(table.query(Some("http://a"), false)[1], "SELECT count(*) FROM c.kafka.\"a.b-c\";");
    }
}
