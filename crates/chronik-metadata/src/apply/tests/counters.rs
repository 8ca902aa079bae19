//! A partition epoch at its limit.

use super::*;

#[test]
fn a_change_after_the_last_partition_epoch_is_refused_and_other_partitions_still_change() {
    let key = PartitionKey { topic_id: ORDERS, index: PartitionIndex(0) };
    let raise = RaiseLeaderEpoch { partition: key.into(), leader_epoch: i32::MAX / 2 };
    let mut image = accept(&orders(), vec![SetFormatVersion::new(9).into(), raise.into()]);
    // No command sets a partition epoch. In a snapshot it follows the leader epoch, which is stored doubled. Swap
    // their tags, and make the leader epoch 1.
    let mut encoded = Vec::new();
    image.sections.encode(&mut encoded);
    let at = encoded.windows(5).position(|bytes| bytes == [0xfe, 0xff, 0xff, 0xff, 0x07]).unwrap();
    encoded.swap(at - 1, at + 5);
    encoded[at + 6] = 2;
    image.sections = Sections::decode(&encoded).unwrap();

    let image = accept(&image, vec![isr(0, &[1, 2], Some(i32::MAX - 1)).into()]);
    let delayed = refuse(&image, isr(0, &[1, 3], Some(i32::MAX - 1)));
    assert!(matches!(delayed, CommandError::StalePartitionEpoch { current: i32::MAX, .. }), "{delayed}");
    let exhausted = CommandError::EpochExhausted { topic: "orders".to_owned(), partition: key.index };
    assert_eq!(refuse(&image, isr(0, &[1], Some(i32::MAX))), exhausted);
    accept(&image, vec![lead(1, Some(3)).into()]);
}
