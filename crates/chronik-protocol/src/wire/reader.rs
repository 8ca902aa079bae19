//! Decodes primitive types within a memory budget.

use bytes::Bytes;
use chronik_types::TopicId;

use super::DecodeError;

/// The maximum number of array elements to preallocate. A larger array grows as its elements are decoded.
pub const ARRAY_PREALLOCATED_COUNT_MAX: usize = 1_024;
/// The maximum string length in every protocol version. Kafka also rejects longer strings.
pub const STRING_BYTES_MAX: usize = 0x7fff;
/// The minimum memory budget for a decoded message, regardless of its frame size.
pub const BUDGET_FLOOR_BYTES: usize = 4 << 20;
/// The budget in addition to [`BUDGET_FLOOR_BYTES`], as a multiple of the frame size. Record data stays in the frame
/// and is not charged. Names and numbers are, and in legitimate requests they stay below four times the frame size.
pub const BUDGET_FRAME_MULTIPLE: usize = 4;
/// The allocator's overhead for each allocation.
const ALLOCATION_OVERHEAD_BYTES: usize = 16;
/// The estimated memory for processing an array element that is a number, such as a partition index: its entry in the
/// response, decoded and encoded.
const NUMBER_COST_BYTES: usize = 128;
/// The same estimate for a string or structure element, in addition to its own size.
const ELEMENT_COST_BYTES: usize = 384;
/// How many copies of a string processing makes: the decoded one, a key, and the decoded and the encoded response.
const STRING_COPY_COUNT: usize = 4;
/// A reader with a cost limit may spend this fraction of it beyond the default budget. Many short names exceed the
/// default.
const BUDGET_SHARE_OF_COST: usize = 8;

/// Decodes one frame. Every method either advances past one value or fails; after a failure the position is
/// unspecified. See the [module documentation](super) for the limits that it enforces.
#[derive(Debug)]
pub struct Reader<'a> {
    frame: &'a Bytes,
    position: usize,
    end: usize,
    budget_bytes: usize,
    spent_bytes: usize,
    cost: Option<Cost>,
}

/// The estimated memory for processing a request; see [`Reader::with_cost_limit`].
#[derive(Debug)]
struct Cost {
    bytes: usize,
    bytes_max: usize,
    /// The length of the last string. It usually names the topic of the list that follows, and keys and error messages
    /// may repeat it for each element.
    name_bytes: usize,
    is_exceeded: bool,
    /// Whether the elements of an array are being discarded.
    is_discarding: bool,
}

impl<'a> Reader<'a> {
    /// Creates a reader with the default budget for the size of `frame`.
    pub fn new(frame: &'a Bytes) -> Self {
        let budget = frame.len().saturating_mul(BUDGET_FRAME_MULTIPLE).saturating_add(BUDGET_FLOOR_BYTES);
        Self::with_budget(frame, budget)
    }

    /// Creates a reader whose decoded values may use `budget_bytes` of memory in addition to the frame.
    pub const fn with_budget(frame: &'a Bytes, budget_bytes: usize) -> Self {
        Self { frame, position: 0, end: frame.len(), budget_bytes, spent_bytes: 0, cost: None }
    }

    /// Creates a reader that also estimates the memory needed to process the request. Arrays and strings that would
    /// raise the estimate above `bytes_max` are validated but decoded as empty, so that the rest of the request can be
    /// used to build an error response. The caller must check [`is_cost_exceeded`](Self::is_cost_exceeded).
    pub fn with_cost_limit(frame: &'a Bytes, bytes_max: usize) -> Self {
        let mut reader = Self::new(frame);
        reader.budget_bytes = reader.budget_bytes.saturating_add(bytes_max / BUDGET_SHARE_OF_COST);
        reader.cost =
            Some(Cost { bytes: 0, bytes_max, name_bytes: 0, is_exceeded: false, is_discarding: false });
        reader
    }

    /// Whether part of the message was discarded because of the cost limit.
    pub fn is_cost_exceeded(&self) -> bool {
        self.cost.as_ref().is_some_and(|cost| cost.is_exceeded)
    }

    /// The estimated memory for processing the values read so far, in bytes; 0 without a cost limit.
    pub fn cost_bytes(&self) -> usize {
        self.cost.as_ref().map_or(0, |cost| cost.bytes)
    }

    /// Adds the cost of a value. Returns `false` if the value must be discarded.
    fn add_cost(&mut self, bytes: usize) -> bool {
        let Some(cost) = &mut self.cost else { return true };
        let total = cost.bytes.saturating_add(bytes);
        if cost.is_discarding || cost.bytes_max < total {
            cost.is_exceeded = true;
            return false;
        }
        cost.bytes = total;
        true
    }

    /// Starts or stops discarding values, and returns the previous state.
    fn set_discarding(&mut self, is_discarding: bool) -> bool {
        self.cost.as_mut().is_some_and(|cost| std::mem::replace(&mut cost.is_discarding, is_discarding))
    }

    /// The position of the next value in the frame.
    pub const fn position(&self) -> usize {
        self.position
    }

    /// The number of unread bytes.
    pub const fn remaining(&self) -> usize {
        self.end.saturating_sub(self.position)
    }

    /// Memory charged so far, in bytes.
    pub const fn spent_bytes(&self) -> usize {
        self.spent_bytes
    }

    /// Returns the unread bytes as a slice of the frame.
    pub fn rest(&self) -> Bytes {
        self.frame.slice(self.position.min(self.end)..self.end)
    }

    /// Returns an error if unread bytes remain.
    pub const fn finish(&self) -> Result<(), DecodeError> {
        match self.remaining() {
            0 => Ok(()),
            remaining_bytes => Err(DecodeError::Trailing { remaining_bytes }),
        }
    }

    /// Skips `count` bytes.
    pub fn skip(&mut self, count: usize) -> Result<(), DecodeError> {
        self.take(count).map(|_| ())
    }

    #[inline]
    fn take(&mut self, count: usize) -> Result<&'a [u8], DecodeError> {
        let frame: &'a [u8] = self.frame;
        let taken = self
            .position
            .checked_add(count)
            .filter(|&end| end <= self.end)
            .and_then(|end| Some((end, frame.get(self.position..end)?)));
        let Some((end, bytes)) = taken else {
            return Err(DecodeError::Truncated {
                position: self.position,
                needed_bytes: count,
                remaining_bytes: self.remaining(),
            });
        };
        self.position = end;
        Ok(bytes)
    }

    #[inline]
    fn array_of<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        let position = self.position;
        let bytes = self.take(N)?;
        bytes.first_chunk::<N>().copied().ok_or(DecodeError::Truncated {
            position,
            needed_bytes: N,
            remaining_bytes: bytes.len(),
        })
    }

    /// Charges an allocation to the budget before it is made.
    fn charge(&mut self, bytes: usize) -> Result<(), DecodeError> {
        let spent = self.spent_bytes.saturating_add(bytes).saturating_add(ALLOCATION_OVERHEAD_BYTES);
        if spent > self.budget_bytes {
            return Err(DecodeError::Budget { position: self.position, budget_bytes: self.budget_bytes });
        }
        self.spent_bytes = spent;
        Ok(())
    }

    /// Reads a boolean. As in Kafka, any non-zero byte is true.
    pub fn bool(&mut self) -> Result<bool, DecodeError> {
        Ok(self.i8()? != 0)
    }

    /// Reads an int8.
    pub fn i8(&mut self) -> Result<i8, DecodeError> {
        self.array_of().map(i8::from_be_bytes)
    }

    /// Reads an int16.
    pub fn i16(&mut self) -> Result<i16, DecodeError> {
        self.array_of().map(i16::from_be_bytes)
    }

    /// Reads an int32.
    pub fn i32(&mut self) -> Result<i32, DecodeError> {
        self.array_of().map(i32::from_be_bytes)
    }

    /// Reads an int64.
    pub fn i64(&mut self) -> Result<i64, DecodeError> {
        self.array_of().map(i64::from_be_bytes)
    }

    /// Reads a uint16.
    pub fn u16(&mut self) -> Result<u16, DecodeError> {
        self.array_of().map(u16::from_be_bytes)
    }

    /// Reads a uint32.
    pub fn u32(&mut self) -> Result<u32, DecodeError> {
        self.array_of().map(u32::from_be_bytes)
    }

    /// Reads a float64.
    pub fn f64(&mut self) -> Result<f64, DecodeError> {
        self.array_of().map(f64::from_be_bytes)
    }

    /// Reads a UUID.
    pub fn uuid(&mut self) -> Result<TopicId, DecodeError> {
        self.array_of().map(TopicId::from_bytes)
    }

    /// Reads an unsigned varint of at most five bytes and 32 bits.
    pub fn unsigned_varint(&mut self) -> Result<u32, DecodeError> {
        let position = self.position;
        let value = self.varint_bits(5)?;
        u32::try_from(value).map_err(|_| DecodeError::Varint { position })
    }

    /// Reads a 32-bit zigzag varint.
    pub fn varint(&mut self) -> Result<i32, DecodeError> {
        let value = self.unsigned_varint()?;
        Ok((value >> 1).cast_signed() ^ (value & 1).cast_signed().wrapping_neg())
    }

    /// Reads a zigzag varint of at most ten bytes and 64 bits.
    pub fn varlong(&mut self) -> Result<i64, DecodeError> {
        let value = self.varint_bits(10)?;
        Ok((value >> 1).cast_signed() ^ (value & 1).cast_signed().wrapping_neg())
    }

    fn varint_bits(&mut self, bytes_max: u32) -> Result<u64, DecodeError> {
        let position = self.position;
        let mut value = 0_u64;
        for index in 0..bytes_max {
            let [byte] = self.array_of()?;
            let shift = index.saturating_mul(7);
            let bits = u64::from(byte & 0x7f);
            // The tenth byte of a varlong may contribute only one bit.
            let placed = bits << shift;
            if placed >> shift != bits {
                return Err(DecodeError::Varint { position });
            }
            value |= placed;
            if byte & 0x80 == 0 {
                return Ok(value);
            }
        }
        Err(DecodeError::Varint { position })
    }

    /// Reads a compact, two-byte or four-byte length. Returns `None` for null.
    fn length(&mut self, compact: bool, is_string: bool) -> Result<Option<usize>, DecodeError> {
        let length = if compact {
            i64::from(self.unsigned_varint()?).saturating_sub(1)
        } else if is_string {
            i64::from(self.i16()?)
        } else {
            i64::from(self.i32()?)
        };
        let error = DecodeError::Length { position: self.position, length };
        match length {
            -1 => Ok(None),
            0..=0x7fff_ffff => usize::try_from(length).map(Some).map_err(|_| error),
            _ => Err(error),
        }
    }

    const fn null<T>(&self, nullable: bool) -> Result<Option<T>, DecodeError> {
        if nullable { Ok(None) } else { Err(DecodeError::Null { position: self.position }) }
    }

    fn required<T>(&self, value: Option<T>) -> Result<T, DecodeError> {
        value.ok_or(DecodeError::Null { position: self.position })
    }

    /// Reads a non-null string.
    pub fn string(&mut self, compact: bool) -> Result<String, DecodeError> {
        let value = self.string_opt(compact, false)?;
        self.required(value)
    }

    /// Reads a string, which may be null if `nullable`.
    pub fn string_opt(&mut self, compact: bool, nullable: bool) -> Result<Option<String>, DecodeError> {
        match self.str_opt(compact, nullable)? {
            Some("") => Ok(Some(String::new())),
            Some(text) => {
                if let Some(cost) = &mut self.cost {
                    cost.name_bytes = text.len();
                }
                if !self.add_cost(text.len().saturating_mul(STRING_COPY_COUNT)) {
                    return Ok(Some(String::new()));
                }
                self.charge(text.len())?;
                Ok(Some(text.to_owned()))
            }
            None => Ok(None),
        }
    }

    /// Like [`string_opt`](Self::string_opt), but borrows the string from the frame.
    pub fn str_opt(&mut self, compact: bool, nullable: bool) -> Result<Option<&'a str>, DecodeError> {
        let Some(bytes) = self.string_bytes_opt(compact, nullable)? else {
            return Ok(None);
        };
        let position = self.position.saturating_sub(bytes.len());
        std::str::from_utf8(bytes).map(Some).map_err(|_| DecodeError::Utf8 { position })
    }

    /// Like [`string_opt`](Self::string_opt), but replaces invalid UTF-8 with U+FFFD.
    pub fn string_lossy_opt(&mut self, compact: bool, nullable: bool) -> Result<Option<String>, DecodeError> {
        let Some(bytes) = self.string_bytes_opt(compact, nullable)? else {
            return Ok(None);
        };
        // Each invalid byte expands to at most three, and the buffer's capacity may be twice its length.
        self.charge(bytes.len().saturating_mul(6))?;
        let mut text = String::from_utf8_lossy(bytes).into_owned();
        // The result must be short enough to be encoded again.
        text.truncate(text.floor_char_boundary(STRING_BYTES_MAX));
        Ok(Some(text))
    }

    fn string_bytes_opt(&mut self, compact: bool, nullable: bool) -> Result<Option<&'a [u8]>, DecodeError> {
        let Some(length) = self.length(compact, true)? else {
            return self.null(nullable);
        };
        if length > STRING_BYTES_MAX {
            let length = i64::try_from(length).unwrap_or(i64::MAX);
            return Err(DecodeError::Length { position: self.position, length });
        }
        self.take(length).map(Some)
    }

    /// Reads a non-null bytes field as a slice of the frame.
    pub fn bytes(&mut self, compact: bool) -> Result<Bytes, DecodeError> {
        let value = self.bytes_opt(compact, false)?;
        self.required(value)
    }

    /// Reads a bytes field as a slice of the frame. It may be null if `nullable`.
    pub fn bytes_opt(&mut self, compact: bool, nullable: bool) -> Result<Option<Bytes>, DecodeError> {
        let Some(length) = self.length(compact, false)? else {
            return self.null(nullable);
        };
        let start = self.position;
        self.take(length)?;
        Ok(Some(self.frame.slice(start..self.position)))
    }

    /// Reads the count of an array whose elements take at least `element_bytes_min` bytes each. Returns `None` for
    /// null.
    pub fn array_count_opt(
        &mut self,
        compact: bool,
        nullable: bool,
        element_bytes_min: usize,
    ) -> Result<Option<usize>, DecodeError> {
        let Some(count) = self.length(compact, false)? else {
            return self.null(nullable);
        };
        let count_max = self.remaining().checked_div(element_bytes_min).unwrap_or(0);
        if count > count_max {
            return Err(DecodeError::Count { position: self.position, count, count_max });
        }
        Ok(Some(count))
    }

    /// Reads a non-null array. `read` decodes one element of at least `element_bytes_min` bytes.
    pub fn array<T>(
        &mut self,
        compact: bool,
        element_bytes_min: usize,
        read: impl FnMut(&mut Self) -> Result<T, DecodeError>,
    ) -> Result<Vec<T>, DecodeError> {
        let value = self.array_opt(compact, false, element_bytes_min, read)?;
        self.required(value)
    }

    /// Reads an array, which may be null if `nullable`.
    pub fn array_opt<T>(
        &mut self,
        compact: bool,
        nullable: bool,
        element_bytes_min: usize,
        mut read: impl FnMut(&mut Self) -> Result<T, DecodeError>,
    ) -> Result<Option<Vec<T>>, DecodeError> {
        let Some(count) = self.array_count_opt(compact, nullable, element_bytes_min)? else {
            return Ok(None);
        };
        if count == 0 {
            return Ok(Some(Vec::new()));
        }
        if !self.charge_array(count, size_of::<T>())? {
            self.discard(count, &mut |reader| read(reader).map(drop))?;
            return Ok(Some(Vec::new()));
        }
        let mut elements = Vec::with_capacity(count.min(ARRAY_PREALLOCATED_COUNT_MAX));
        for index in 0..count {
            if index == elements.capacity() {
                // Double the capacity, but never beyond the charged size.
                let more = index.min(count.saturating_sub(index));
                elements.reserve_exact(more);
            }
            elements.push(read(self)?);
        }
        Ok(Some(elements))
    }

    /// Accounts for an array, and returns whether it is within the cost limit. This is not generic, because hundreds of
    /// element types share it.
    fn charge_array(&mut self, count: usize, element_bytes: usize) -> Result<bool, DecodeError> {
        let element_cost = if element_bytes <= size_of::<i64>() {
            NUMBER_COST_BYTES
        } else {
            element_bytes.saturating_add(ELEMENT_COST_BYTES)
        };
        let name_cost = self.cost.as_ref().map_or(0, |cost| cost.name_bytes.saturating_mul(2));
        if !self.add_cost(count.saturating_mul(element_cost.saturating_add(name_cost))) {
            return Ok(false);
        }
        // Charge the whole array up front: if any element is missing, the message is rejected anyway.
        self.charge(count.saturating_mul(element_bytes))?;
        Ok(true)
    }

    /// Reads and discards `count` elements.
    #[cold]
    fn discard(
        &mut self,
        count: usize,
        read: &mut dyn FnMut(&mut Self) -> Result<(), DecodeError>,
    ) -> Result<(), DecodeError> {
        let was_discarding = self.set_discarding(true);
        for _ in 0..count {
            read(self)?;
        }
        self.set_discarding(was_discarding);
        Ok(())
    }

    /// Reads a structure. If `nullable`, it is prefixed with a byte that is negative for null.
    pub fn struct_opt<T>(
        &mut self,
        nullable: bool,
        read: impl FnOnce(&mut Self) -> Result<T, DecodeError>,
    ) -> Result<Option<T>, DecodeError> {
        if nullable && self.i8()? < 0 { Ok(None) } else { read(self).map(Some) }
    }

    /// Reads a tagged structure. If `nullable`, it is prefixed with a varint that is 0 for null.
    pub fn tagged_struct_opt<T>(
        &mut self,
        nullable: bool,
        read: impl FnOnce(&mut Self) -> Result<T, DecodeError>,
    ) -> Result<Option<T>, DecodeError> {
        if nullable && self.unsigned_varint()? == 0 { Ok(None) } else { read(self).map(Some) }
    }

    /// Reads the tagged fields at the end of a flexible structure (KIP-482). `read` is called with each tag and decodes
    /// its value, or returns `false` to skip an unknown tag.
    pub fn tags(
        &mut self,
        mut read: impl FnMut(&mut Self, u32) -> Result<bool, DecodeError>,
    ) -> Result<(), DecodeError> {
        let count = self.unsigned_varint()?;
        for _ in 0..count {
            // Each iteration consumes at least two bytes, so the frame size bounds the loop for any count.
            let tag = self.unsigned_varint()?;
            let size = usize::try_from(self.unsigned_varint()?).unwrap_or(usize::MAX);
            let start = self.position;
            self.skip(size)?;
            let outer_end = self.end;
            (self.end, self.position) = (self.position, start);
            if read(self, tag)? {
                let remaining_bytes = self.remaining();
                if remaining_bytes != 0 {
                    return Err(DecodeError::TagSize { tag, remaining_bytes });
                }
            }
            (self.position, self.end) = (self.end, outer_end);
        }
        Ok(())
    }

    /// Skips all tagged fields.
    pub fn skip_tags(&mut self) -> Result<(), DecodeError> {
        self.tags(|_, _| Ok(false))
    }
}
