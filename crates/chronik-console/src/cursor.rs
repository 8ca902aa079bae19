//! The text form of a read position: `0:5193,3:88` means offset 5193 of partition 0 and offset 88 of partition 3.

use std::collections::BTreeMap;

/// Offsets by partition.
pub(crate) type Cursor = BTreeMap<i32, i64>;

pub(crate) fn write(cursor: &Cursor) -> String {
    cursor.iter().map(|(partition, offset)| format!("{partition}:{offset}")).collect::<Vec<_>>().join(",")
}

pub(crate) fn read(text: &str) -> Result<Cursor, String> {
    let entry = |entry: &str| {
        let (partition, offset) = entry.split_once(':')?;
        Some((partition.parse().ok()?, offset.parse().ok()?))
    };
    let entries = text.split(',').filter(|text| !text.is_empty()).map(entry);
    entries.collect::<Option<Cursor>>().ok_or_else(|| format!("Invalid cursor '{text}'."))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cursor_round_trips() {
        let cursor = Cursor::from([(0, 1_152_921_504_606_846_976), (12, 0)]);
        assert_eq!(read(&write(&cursor)), Ok(cursor));
        assert_eq!(read(""), Ok(Cursor::new()));
        assert!(read("0").is_err() && read("a:1").is_err() && read("0:1:2").is_err());
    }
}
