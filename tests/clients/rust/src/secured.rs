//! rskafka writes one record and prints what it reads back. See `tests/security/test_security_protocols.py`.

use std::collections::BTreeMap;
use std::env::var;

use chrono::Utc;
use rskafka::client::partition::{Compression, UnknownTopicHandling};
use rskafka::client::{ClientBuilder, Credentials, SaslConfig};
use rskafka::record::Record;

use crate::{Outcome, read};

pub(crate) async fn run() -> Outcome {
    let mut builder = ClientBuilder::new(vec![var("KAFKA_ADDRESS")?]);
    if let Ok(mechanism) = var("KAFKA_MECHANISM") {
        let credentials = Credentials::new("alice".to_owned(), var("KAFKA_PASSWORD")?);
        builder = builder.sasl_config(match mechanism.as_str() {
            "PLAIN" => SaslConfig::Plain(credentials),
            "SCRAM-SHA-256" => SaslConfig::ScramSha256(credentials),
            _ => SaslConfig::ScramSha512(credentials),
        });
    }
    #[cfg(feature = "tls")]
    if let (Ok(authority), Ok(store)) = (var("KAFKA_CA"), var("KAFKA_STORE")) {
        use rustls::pki_types::pem::PemObject;
        let mut roots = rustls::RootCertStore::empty();
        roots.add(PemObject::from_pem_file(authority)?)?;
        let (own, key) = (PemObject::from_pem_file(&store)?, PemObject::from_pem_file(&store)?);
        #[expect(deprecated, reason = "ring is the only provider that rskafka builds")]
        let config = rustls::ClientConfig::builder().with_root_certificates(roots);
        builder = builder.tls_config(config.with_client_auth_cert(vec![own], key)?.into());
    }
    let topic = var("KAFKA_TOPIC")?;
    let partition = builder.build().await?.partition_client(&topic, 0, UnknownTopicHandling::Retry).await?;
    let record =
        Record { key: None, value: Some(topic.into()), headers: BTreeMap::new(), timestamp: Utc::now() };
    partition.produce(vec![record], Compression::NoCompression).await?;
    for found in read(&partition, 0, 1).await? {
        println!("{}", String::from_utf8(found.record.value.unwrap_or_default())?);
    }
    Ok(())
}
