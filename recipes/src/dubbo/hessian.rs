//! The subset of Hessian 2 that Dubbo's metadata service uses: null, booleans, integers, strings, maps and objects.

use serde_json::{Map, Value};

const MAX_DEPTH: usize = 16;
/// Objects repeat the field names of their class, so a short input could otherwise expand without bound.
const MAX_FIELD_NAME_BYTES: usize = 64 << 20;

type Result<T> = std::result::Result<T, String>;

pub(super) fn encode_string(text: &str) -> Result<Vec<u8>> {
    let len = u16::try_from(text.len()).ok().filter(|_| text.is_ascii());
    let len = len.ok_or("the revision is not short ASCII text")?;
    Ok([&b"S"[..], &len.to_be_bytes(), text.as_bytes()].concat())
}

/// Decodes one value. Objects and maps both become JSON objects.
pub(super) fn decode(input: &[u8]) -> Result<Value> {
    let mut reader = Reader { input, classes: Vec::new(), field_name_bytes: 0 };
    reader.value(0).map_err(|why| format!("invalid Hessian reply: {why}"))
}

struct Reader<'a> {
    input: &'a [u8],
    /// The field names of each class that has been defined.
    classes: Vec<Vec<String>>,
    field_name_bytes: usize,
}

impl Reader<'_> {
    fn byte(&mut self) -> Result<u8> {
        self.input.split_off_first().copied().ok_or_else(|| "it is truncated".into())
    }

    /// Appends `count` big-endian bytes to `high`.
    fn number(&mut self, high: i32, count: usize) -> Result<i32> {
        (0..count).try_fold(high, |number, _| Ok(number << 8 | i32::from(self.byte()?)))
    }

    fn value(&mut self, depth: usize) -> Result<Value> {
        if depth > MAX_DEPTH {
            return Err("it is nested too deeply".into());
        }
        let mut tag = self.byte()?;
        while tag == b'C' {
            self.text(depth)?;
            let fields = (0..self.index(depth)?).map(|_| self.text(depth)).collect::<Result<_>>()?;
            self.classes.push(fields);
            tag = self.byte()?;
        }
        Ok(match tag {
            b'N' => Value::Null,
            b'T' | b'F' => (tag == b'T').into(),
            0x80..=0xbf => (i32::from(tag) - 0x90).into(),
            0xc0..=0xcf => self.number(i32::from(tag) - 0xc8, 1)?.into(),
            0xd0..=0xd7 => self.number(i32::from(tag) - 0xd4, 2)?.into(),
            b'I' => self.number(0, 4)?.into(),
            0x00..=0x1f | 0x30..=0x33 | b'R' | b'S' => self.string(tag)?.into(),
            b'H' | b'M' => {
                if tag == b'M' {
                    // The Java class of the map.
                    self.value(depth + 1)?;
                }
                let mut map = Map::new();
                while self.input.first() != Some(&b'Z') {
                    map.insert(self.text(depth)?, self.value(depth + 1)?);
                }
                self.byte()?;
                map.into()
            }
            b'O' | 0x60..=0x6f => {
                let class = if tag == b'O' { self.index(depth)? } else { usize::from(tag - 0x60) };
                let fields = self.classes.get(class).ok_or("an object has no class")?.clone();
                self.field_name_bytes += fields.iter().map(String::len).sum::<usize>();
                if self.field_name_bytes > MAX_FIELD_NAME_BYTES {
                    return Err("it is too large".into());
                }
                let fields = fields.into_iter().map(|field| Ok((field, self.value(depth + 1)?)));
                fields.collect::<Result<Map<_, _>>>()?.into()
            }
            _ => return Err(format!("unsupported tag {tag:#04x}")),
        })
    }

    fn text(&mut self, depth: usize) -> Result<String> {
        match self.value(depth + 1)? {
            Value::String(text) => Ok(text),
            _ => Err("expected a string".into()),
        }
    }

    fn index(&mut self, depth: usize) -> Result<usize> {
        let number = self.value(depth + 1)?.as_u64().and_then(|number| number.try_into().ok());
        number.ok_or_else(|| "expected a non-negative integer".into())
    }

    /// Lengths count UTF-16 code units, and each unit is encoded like a character in UTF-8.
    fn string(&mut self, mut tag: u8) -> Result<String> {
        let mut units = Vec::new();
        loop {
            let len = match tag {
                0x00..=0x1f => i32::from(tag),
                0x30..=0x33 => self.number(i32::from(tag - 0x30), 1)?,
                b'R' | b'S' => self.number(0, 2)?,
                _ => return Err("expected a string chunk".into()),
            };
            for _ in 0..len {
                let (mut unit, continuations) = match self.byte()? {
                    first @ 0x00..=0x7f => (u16::from(first), 0),
                    first @ 0xc0..=0xdf => (u16::from(first & 0x1f), 1),
                    first @ 0xe0..=0xef => (u16::from(first & 0x0f), 2),
                    _ => return Err("invalid UTF-8".into()),
                };
                for _ in 0..continuations {
                    unit = unit << 6 | u16::from(self.byte()? & 0x3f);
                }
                units.push(unit);
            }
            if tag != b'R' {
                return Ok(String::from_utf16_lossy(&units));
            }
            tag = self.byte()?;
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const OBJECT: &[u8] = b"C\x01T\x93\x01a\x01b\x01c\x60M\x03MapR\x00\x01k\x02\xc3\xa9yNZ\xd4\xc3\x83\x02\xed\xa0\xbd\xed\xb8\x80";

    #[test]
    fn decodes_objects_maps_and_chunked_strings() {
        assert_eq!(decode(OBJECT), Ok(json!({"a": {"kéy": null}, "b": 50051, "c": "😀"})));
        assert_eq!(decode(b"I\xff\xff\xff\xff"), Ok(json!(-1)));
        assert_eq!(decode(&encode_string("abc").unwrap()), Ok(json!("abc")));
    }

    #[test]
    fn rejects_truncated_and_unbounded_input() {
        for len in 0..OBJECT.len() {
            assert!(decode(&OBJECT[..len]).unwrap_err().contains("truncated"), "{len}");
        }
        assert!(decode(&b"H\x01k".repeat(1000)).unwrap_err().contains("nested too deeply"));
        assert!(decode(b"\x61").unwrap_err().contains("no class"));
        let class = [&b"C\x01T\x91"[..], &encode_string(&"f".repeat(60_000)).unwrap()].concat();
        let objects = [class, b"H".to_vec(), b"\x01k\x60N".repeat(2000)].concat();
        assert!(decode(&objects).unwrap_err().contains("too large"));
    }
}
