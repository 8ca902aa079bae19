//! Creates a link or changes its settings, after reaching the source with them.

use std::collections::BTreeMap;
use std::sync::Arc;

use chronik_link::LinkError;
use chronik_link::findings::{Finding, Findings};
use chronik_metadata::{
    Command, FINALIZE_ADVICE, LINK_OPTIONS_FORMAT, LinkImage, LinkSettings, MetadataImage, PARITY_FORMAT,
    SetLink,
};
use chronik_protocol::messages::AlterLinkRequestV1;
use futures_util::future::join;

use super::access;
use crate::audit::Requester;
use crate::broker::Broker;
use crate::config::BrokerValues;
use crate::config::mirrored::check_link_configs;
use crate::link::{Changed, Scope, Session, View, bounded};

/// The maximum number of links. Each has connections to every broker of its source.
const LINKS_MAX: usize = 32;
/// The maximum size of a link's addresses, filters, properties and files together. A trust store may have 300 kB.
const SETTINGS_BYTES_MAX: usize = 1 << 20;
const NAME_BYTES_MAX: usize = 100;
/// How long the source may take to respond for the first time.
const SOURCE_WAIT_MS: u64 = 15_000;
/// The range of the first producer id after a link is created. Kafka counts from 0, and JavaScript has 53 bits.
const PRODUCER_ID_FLOOR_BITS: (u32, u32) = (32, 52);
/// The default of both filters.
const EVERYTHING: &str = ".*";

pub(super) fn check_name(name: &str) -> Result<(), String> {
    let is_legal = |it: char| it.is_ascii_alphanumeric() || "._-".contains(it);
    if name.is_empty() || NAME_BYTES_MAX < name.len() || !name.chars().all(is_legal) {
        return Err(format!(
            "The name of a link has 1 to {NAME_BYTES_MAX} ASCII letters, digits, '.', '_' and '-'."
        ));
    }
    Ok(())
}

/// The link with the requested changes.
fn requested_link(
    image: &MetadataImage,
    values: &BrokerValues,
    request: &AlterLinkRequestV1,
    is_new: bool,
) -> Result<LinkImage, String> {
    let mut link = match image.link(&request.name) {
        Some(_) if is_new => return Err("it already exists; change it with `chronik link alter`".to_owned()),
        Some(link) => LinkImage::clone(link),
        None if !is_new => return Err("it does not exist; see `chronik link list`".to_owned()),
        None if LINKS_MAX <= image.links().count() => {
            return Err(format!("a cluster can have {LINKS_MAX} links"));
        }
        None => {
            let (topics_regex, groups_regex) = (EVERYTHING.to_owned(), EVERYTHING.to_owned());
            LinkImage { name: request.name.clone(), topics_regex, groups_regex, ..LinkImage::default() }
        }
    };
    link.sources = request.sources.clone().unwrap_or(link.sources);
    link.topics_regex = request.topics_regex.clone().unwrap_or(link.topics_regex);
    link.groups_regex = request.groups_regex.clone().unwrap_or(link.groups_regex);
    link.bytes_per_second = u64::try_from(request.bytes_per_second).unwrap_or(link.bytes_per_second);
    if let Some(settings) = &request.settings {
        link.settings =
            LinkSettings { values: settings.iter().map(|it| (it.name.clone(), it.value.to_vec())).collect() };
    }
    link.excluded_topics_regex = request.excluded_topics_regex.clone().unwrap_or(link.excluded_topics_regex);
    if !request.topic_configs.is_empty() {
        let changes = request.topic_configs.iter().map(|it| (it.name.clone(), it.value.clone()));
        let all: BTreeMap<_, _> =
            link.topic_configs.into_iter().map(|(name, it)| (name, Some(it))).chain(changes).collect();
        let set: Vec<_> = all.into_iter().filter(|(_, value)| value.is_some()).collect();
        link.topic_configs = check_link_configs(&set, image, values)
            .map_err(|error| format!("--topic-config is refused: {}", error.message))?;
    }
    if link.has_newer_login() && image.format_version() < PARITY_FORMAT {
        return Err(format!(
            "GSSAPI and delegation tokens require data format {PARITY_FORMAT}. {FINALIZE_ADVICE}"
        ));
    }
    if link.has_newer_options() && image.format_version() < LINK_OPTIONS_FORMAT {
        return Err(format!(
            "OAUTHBEARER, --exclude-topics and --topic-config require data format {LINK_OPTIONS_FORMAT}. \
             {FINALIZE_ADVICE}"
        ));
    }
    let texts = link
        .sources
        .iter()
        .chain([&link.topics_regex, &link.excluded_topics_regex, &link.groups_regex])
        .chain(link.topic_configs.values())
        .chain(link.settings.values.keys());
    let size_bytes = texts.map(String::len).chain(link.settings.values.values().map(Vec::len)).sum::<usize>();
    if SETTINGS_BYTES_MAX < size_bytes {
        return Err(format!(
            "its settings have {size_bytes} bytes, but {SETTINGS_BYTES_MAX} are possible; use a smaller trust store"
        ));
    }
    Ok(link)
}

/// Adds what the link cannot read at the source.
async fn check_source(
    broker: &Broker,
    (session, view): (&Session, &View),
    is_new: bool,
    findings: &mut Findings,
) {
    let topics = session.wanted_topics(&broker.cluster.metadata.image(), view);
    if is_new && topics.is_empty() {
        findings.source(&Finding::NoTopics);
    }
    broker.links.preflight((session, view), &topics, true, findings).await;
}

pub(super) async fn set(
    broker: &Broker,
    requester: &Requester,
    request: &AlterLinkRequestV1,
    is_new: bool,
) -> Result<Changed, LinkError> {
    let (links, image) = (&broker.links, broker.cluster.metadata.image());
    let mut link = requested_link(&image, &broker.cluster.configs.values(), request, is_new)
        .map_err(LinkError::Settings)?;
    let trial = links.open(Arc::new(link.clone()))?;
    let view = links.within(SOURCE_WAIT_MS, trial.source.view(None)).await?;
    if image.cluster_id() == Some(&view.cluster_id) {
        return Err(LinkError::Settings(format!(
            "the source is this cluster itself, or has its id {}",
            view.cluster_id
        )));
    } else if !is_new && view.cluster_id != link.source_cluster_id {
        let (found, known) = (&view.cluster_id, &link.source_cluster_id);
        return Err(LinkError::Settings(format!(
            "the source is another cluster, with the id {found} instead of {known}; create a new link for it"
        )));
    }
    link.source_cluster_id.clone_from(&view.cluster_id);
    let mut copied = access::Copied::default();
    if request.copies_acls || request.copies_quotas {
        let warnings;
        (copied, warnings) =
            access::copy(broker, &trial.source, &view, request).await.map_err(LinkError::Settings)?;
        link.access_warnings = bounded(warnings);
    }
    let mut changed = if request.validate_only {
        let session = links.open(Arc::new(link.clone()))?;
        let mut plan = links.plan_topics(&session, &view, Scope::AllTopics).await?;
        check_source(broker, (&session, &view), is_new, &mut plan.findings).await;
        if !request.is_preview {
            plan.findings.check()?;
        }
        Changed { warnings: bounded(plan.findings.warnings()), ..plan.changed }
    } else {
        let random = || {
            u64::from(broker.cluster.random.next_u32()) << 32 | u64::from(broker.cluster.random.next_u32())
        };
        let (low, high) = PRODUCER_ID_FLOOR_BITS;
        let floor = (random() >> (u64::BITS - high) | 1 << low).cast_signed();
        let expected_revision = std::mem::replace(&mut link.revision, random().max(1));
        let producer_id_floor = if image.producer_id_floor() == 0 { floor } else { 0 };
        let command = Command::from(SetLink { link: link.clone(), expected_revision, producer_id_floor });
        copied.propose(broker, requester, command).await?;
        // The controller repeats this if it fails.
        let (session, mut findings) = (links.session(&link.name)?, Findings::default());
        let refresh =
            links.within(SOURCE_WAIT_MS, Box::pin(links.refresh_topics(&session, Scope::AllTopics)));
        let (refreshed, ()) =
            join(refresh, check_source(broker, (&trial, &view), is_new, &mut findings)).await;
        let mut changed = refreshed
            .unwrap_or_else(|cause| Changed { warnings: vec![cause.to_string()], ..Changed::default() });
        changed.warnings.extend(bounded(findings.warnings()));
        changed
    };
    changed.warnings.extend(link.access_warnings);
    Ok(changed)
}
