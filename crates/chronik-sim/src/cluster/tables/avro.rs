//! Decodes an uncompressed Avro file by the schema in its header, as a query engine would.

use std::collections::BTreeMap;

use serde_json::{Map, Value as Json};

const SYNC_BYTES: usize = 16;

/// The parsed schemas, by their text. Few differ, and each is longer than the rest of its file.
pub(super) type Schemas = BTreeMap<Vec<u8>, Json>;

/// The records of a file. Bytes become arrays of numbers.
pub(super) fn records(file: &[u8], schemas: &mut Schemas) -> Option<Vec<Json>> {
    let mut input = Input(file.strip_prefix(b"Obj\x01")?);
    let header = input.items(|input| Some((input.bytes()?, input.bytes()?)))?;
    let text = header.iter().find(|(name, _)| *name == b"avro.schema")?.1;
    let schema =
        schemas.entry(text.to_vec()).or_insert_with(|| serde_json::from_slice(text).unwrap_or_default());
    let (sync, mut records) = (input.take(SYNC_BYTES)?, Vec::new());
    while !input.0.is_empty() {
        let (count, mut block) = (input.long()?, Input(input.bytes()?));
        for _ in 0..count {
            records.push(block.value(schema)?);
        }
        if !block.0.is_empty() || input.take(SYNC_BYTES)? != sync {
            return None;
        }
    }
    Some(records)
}

struct Input<'a>(&'a [u8]);

impl<'a> Input<'a> {
    fn take(&mut self, count: usize) -> Option<&'a [u8]> {
        self.0.split_off(..count)
    }

    fn long(&mut self) -> Option<i64> {
        let bytes = self.take(self.0.iter().position(|byte| *byte < 0x80)? + 1)?;
        let zigzag = bytes.iter().rfold(0, |high: u64, byte| (high << 7) | u64::from(byte & 0x7f));
        Some((zigzag >> 1).cast_signed() ^ -(zigzag & 1).cast_signed())
    }

    fn bytes(&mut self) -> Option<&'a [u8]> {
        let count = self.long()?.try_into().ok()?;
        self.take(count)
    }

    fn items<T>(&mut self, item: impl Fn(&mut Self) -> Option<T>) -> Option<Vec<T>> {
        let mut items = Vec::new();
        while let count @ 1.. = self.long()? {
            for _ in 0..count {
                items.push(item(self)?);
            }
        }
        Some(items)
    }

    fn value(&mut self, schema: &Json) -> Option<Json> {
        if let Some(branches) = schema.as_array() {
            let branch = branches.get(usize::try_from(self.long()?).ok()?)?;
            return self.value(branch);
        }
        Some(match schema.get("type").unwrap_or(schema).as_str()? {
            "null" => Json::Null,
            "boolean" => (self.take(1)? == [1]).into(),
            "int" | "long" => self.long()?.into(),
            "string" => str::from_utf8(self.bytes()?).ok()?.into(),
            "bytes" => self.bytes()?.into(),
            "array" => self.items(|input| input.value(&schema["items"]))?.into(),
            "record" => {
                let field = |it: &Json| Some((it["name"].as_str()?.to_owned(), self.value(&it["type"])?));
                schema["fields"].as_array()?.iter().map(field).collect::<Option<Map<_, _>>>()?.into()
            }
            _ => return None,
        })
    }
}
