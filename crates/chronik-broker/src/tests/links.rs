//! The requests for links.

mod copying;
mod resets;

use chronik_metadata::{Command, LinkImage, LinkSettings, PARITY_FORMAT, SetFormatVersion, SetLink};
use chronik_protocol::messages::alter_link_request::LinkSetting;
use chronik_protocol::messages::{
    AlterLinkRequest, AlterLinkResponse, DescribeLinksRequest, DescribeLinksResponse,
};
use chronik_protocol::records::BatchOptions;
use chronik_types::ErrorCode;

use super::authorization::change;
use super::{Fixture, Pending, code, take_response};
use crate::node::Task;

#[test]
fn requests_above_the_limit_are_refused_while_other_clients_and_brokers_are_served() {
    let fixture = Fixture::new();
    fixture.create_topic("a", 1, &[]);
    let describe =
        |is_local| fixture.send(0, &DescribeLinksRequest { name: None, is_local, ..Default::default() });
    let error_of = |pending: &Pending| code(take_response::<DescribeLinksResponse>(pending, 0).error_code);
    let complete = |pending: &[Pending]| {
        for _ in 0..1_000 {
            if pending.iter().all(|it| it.lock().is_some()) {
                break;
            }
            fixture.run(Task::Link);
            fixture.run(Task::Apply);
        }
        assert!(pending.iter().all(|it| error_of(it) == ErrorCode::None));
    };

    // Requests stay in progress until the links' task runs.
    let mut admitted: Vec<_> = (0..256).map(|_| describe(false)).collect();
    assert_eq!(error_of(&describe(false)), ErrorCode::ThrottlingQuotaExceeded);
    let alter = fixture.send(0, &AlterLinkRequest { name: "old".to_owned(), ..Default::default() });
    let refusal: AlterLinkResponse = take_response(&alter, 0);
    assert_eq!(code(refusal.error_code), ErrorCode::ThrottlingQuotaExceeded);
    assert!(refusal.error_message.unwrap().contains("256 link requests"));
    assert_eq!(fixture.append("a", 0, &[1], BatchOptions::default()), 0);
    admitted.push(describe(true));
    complete(&admitted);
    complete(&[describe(false)]);
}

#[test]
fn kerberos_and_delegation_tokens_are_refused_before_their_format() {
    let fixture = Fixture::new();
    change(&fixture, vec![SetFormatVersion::new(PARITY_FORMAT - 1).into()]);
    let token = "a.ScramLoginModule required username=\"id\" password=\"hmac\" tokenauth=\"TRUE\";";
    for (mechanism, name, value, is_newer) in [
        ("GSSAPI", "sasl.kerberos.keytab.content", "\u{5}\u{2}", true),
        ("SCRAM-SHA-256", "sasl.jaas.config", token, true),
        ("SCRAM-SHA-256", "sasl.jaas.config", &token.replace("TRUE", "false"), false),
        ("OAUTHBEARER", "sasl.jaas.config", token, false),
    ] {
        let values =
            [("sasl.mechanism", mechanism), (name, value)].map(|(name, it)| (name.to_owned(), it.into()));
        let link = LinkImage { settings: LinkSettings { values: values.into() }, ..LinkImage::default() };
        let command = Command::from(SetLink { link, ..SetLink::default() });
        assert_eq!(command.format_version() == PARITY_FORMAT, is_newer, "{mechanism} {value}");
    }
    let keytab = LinkSetting { name: "sasl.kerberos.keytab.content".to_owned(), value: vec![5, 2].into() };
    let request =
        AlterLinkRequest { name: "old".to_owned(), settings: Some(vec![keytab]), ..Default::default() };
    let pending = fixture.send(0, &request);
    for _ in 0..10 {
        fixture.run(Task::Link);
    }
    let message = take_response::<AlterLinkResponse>(&pending, 0).error_message.unwrap();
    assert!(message.contains("require data format 10"), "{message}");
}
