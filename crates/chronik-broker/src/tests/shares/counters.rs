//! A share session's epoch at its limit.

use super::*;

#[test]
fn the_session_epoch_wraps_to_one_while_a_fetch_is_parked() {
    let (fixture, topic_id) = broker_with(BrokerConfig::default(), 1);
    assert_eq!(delivered(&fixture.call(2, &fetch(topic_id, "a", 0, &[]))).0, [(0, 1)]);
    fixture.broker.shares.set_session_epochs(i32::MAX);
    let last = ShareFetchRequest { max_wait_ms: 60_000, ..fetch(topic_id, "a", i32::MAX, &[]) };
    let parked = fixture.send(2, &last);
    let acknowledgement = ShareFetchRequest { max_records: 0, ..fetch(topic_id, "a", 1, &[(0, 1, ACCEPT)]) };
    let acknowledged: ShareFetchResponse = fixture.call(2, &acknowledgement);
    assert_eq!((acknowledged.error_code, delivered(&acknowledged).0), (0, Vec::new()));
    assert!(parked.lock().is_none());
    fixture.append("t", 0, &[1], BatchOptions::default());
    assert_eq!(delivered(&take_response(&parked, 2)).0, [(2, 2)]);
    assert_eq!(
        code(fixture.call::<_, ShareFetchResponse>(2, &last).error_code),
        ErrorCode::InvalidShareSessionEpoch
    );
}
