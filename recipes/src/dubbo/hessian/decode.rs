//! Reads Hessian 2 from untrusted bytes.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::{
    ALLOCATION_BYTES, Budget, Class, Graph, MAX_DEPTH, MAX_MEMORY, Object, Result, Value, classes, growth,
};

/// Reads the values of one stream, which share class definitions and references.
pub(crate) struct Decoder<'a> {
    input: &'a [u8],
    classes: Vec<Arc<Class>>,
    pub graph: Graph,
    /// Whether the text of a `ZonedDateTime` ends with its zone, which RFC 3339 parsers reject.
    pub keeps_zone_names: bool,
}

impl<'a> Decoder<'a> {
    pub fn new(input: &'a [u8]) -> Self {
        Self::with_memory(input, MAX_MEMORY)
    }

    pub fn with_memory(input: &'a [u8], limit: usize) -> Self {
        let graph = Graph { nodes: Vec::new(), budget: Budget { used: 0, limit } };
        Decoder { input, classes: Vec::new(), graph, keeps_zone_names: false }
    }

    pub fn read(&mut self) -> Result<Value> {
        self.value(0).map_err(|why| format!("invalid Hessian data: {why}"))
    }

    pub fn is_finished(&self) -> bool {
        self.input.is_empty()
    }

    fn byte(&mut self) -> Result<u8> {
        self.input.split_off_first().copied().ok_or_else(|| "it is truncated".into())
    }

    /// Appends `count` big-endian bytes to `high`.
    fn number(&mut self, high: i64, count: usize) -> Result<i64> {
        (0..count).try_fold(high, |number, _| Ok(number << 8 | i64::from(self.byte()?)))
    }

    fn signed(&mut self, count: usize) -> Result<i64> {
        let high = self.byte()?.cast_signed();
        self.number(high.into(), count - 1)
    }

    /// Counts one allocation.
    fn charge(&mut self, bytes: usize) -> Result<()> {
        self.graph.budget.charge(bytes + ALLOCATION_BYTES)
    }

    fn define_class(&mut self, depth: usize) -> Result<()> {
        let name = self.text(depth)?;
        if name.starts_with("java.time.Local") {
            return Err(format!("{name:.50} is in Hessian's compact mode, which is not supported"));
        }
        self.charge(2 * size_of::<Class>())?;
        let fields = (0..self.index(depth)?)
            .map(|_| self.charge(2 * size_of::<Arc<str>>()).and(self.text(depth).map(Some)));
        let (mut fields, mut seen) = (fields.collect::<Result<Vec<_>>>()?, BTreeSet::new());
        for field in fields.iter_mut().rev() {
            field.take_if(|name| !seen.insert(name.clone()));
        }
        self.classes.push(Arc::new(Class { name, fields }));
        Ok(())
    }

    fn value(&mut self, depth: usize) -> Result<Value> {
        if depth > MAX_DEPTH {
            return Err(format!("it is nested more than {MAX_DEPTH} deep"));
        }
        let mut tag = self.byte()?;
        while tag == b'C' {
            self.define_class(depth)?;
            tag = self.byte()?;
        }
        let code = i64::from(tag);
        Ok(match tag {
            b'N' => Value::Null,
            b'T' | b'F' => Value::Bool(tag == b'T'),
            0x80..=0xbf => Value::Int(code - 0x90),
            0xc0..=0xcf => Value::Int(self.number(code - 0xc8, 1)?),
            0xd0..=0xd7 => Value::Int(self.number(code - 0xd4, 2)?),
            0xd8..=0xef => Value::Int(code - 0xe0),
            0xf0..=0xff => Value::Int(self.number(code - 0xf8, 1)?),
            0x38..=0x3f => Value::Int(self.number(code - 0x3c, 2)?),
            b'I' | b'Y' => Value::Int(self.signed(4)?),
            b'L' | b'J' => Value::Int(self.signed(8)?),
            // A date in minutes.
            b'K' => Value::Int(self.signed(4)? * 60_000),
            0x5b | 0x5c => Value::Double(f64::from(tag - 0x5b)),
            0x5d => Value::Double(self.signed(1)? as f64),
            0x5e => Value::Double(self.signed(2)? as f64),
            0x5f => Value::Double(0.001 * self.signed(4)? as f64),
            b'D' => Value::Double(f64::from_bits(self.signed(8)?.cast_unsigned())),
            0x00..=0x1f | 0x30..=0x33 | b'R' | b'S' => self.string(tag)?,
            0x20..=0x2f | 0x34..=0x37 | b'A' | b'B' => Value::Bytes(self.bytes(tag)?.into()),
            b'Q' => Value::Reference(
                Some(self.index(depth)?)
                    .filter(|&index| index < self.graph.nodes.len())
                    .ok_or("a reference has no target")?,
            ),
            b'H' | b'M' | b'O' | b'U'..=b'X' | 0x60..=0x7f => {
                let index = self.graph.nodes.len();
                self.charge(growth(index, size_of::<Value>()) + size_of::<Object>())?;
                self.graph.nodes.push(Value::Unreadable("contains itself"));
                self.graph.nodes[index] = self.container(tag, depth)?;
                Value::Reference(index)
            }
            _ => return Err(format!("unknown tag {tag:#04x}")),
        })
    }

    fn container(&mut self, tag: u8, depth: usize) -> Result<Value> {
        if matches!(tag, b'M' | b'U' | b'V' | 0x70..=0x77) {
            // The Java class of the map or list.
            self.value(depth + 1)?;
        }
        Ok(match tag {
            b'H' | b'M' => Value::Map(
                Some(self.items(None, depth)?)
                    .filter(|items| items.len() % 2 == 0)
                    .ok_or("a key has no value")?
                    .into(),
            ),
            b'U' | b'W' => Value::List(self.items(None, depth)?.into()),
            b'V' | b'X' | 0x70..=0x7f => {
                let len = if tag < 0x70 { self.index(depth)? } else { usize::from(tag & 7) };
                Value::List(self.items(Some(len), depth)?.into())
            }
            _ => {
                let index = if tag == b'O' { self.index(depth)? } else { usize::from(tag - 0x60) };
                self.object(self.classes.get(index).ok_or("an object has no class")?.clone(), depth)?
            }
        })
    }

    /// Without a length, reads up to the end marker.
    fn items(&mut self, len: Option<usize>, depth: usize) -> Result<Vec<Value>> {
        // Each takes a byte at least.
        let capacity = len.unwrap_or(0).min(self.input.len());
        self.charge(capacity * size_of::<Value>())?;
        let mut items = Vec::with_capacity(capacity);
        while len.map_or_else(|| !self.is_at_end(), |len| items.len() < len) {
            if len.is_none() {
                self.graph.budget.charge(growth(items.len(), size_of::<Value>()))?;
            }
            items.push(self.value(depth + 1)?);
        }
        Ok(items)
    }

    fn object(&mut self, class: Arc<Class>, depth: usize) -> Result<Value> {
        let mut object =
            Arc::new(Object { fields: self.items(Some(class.fields.len()), depth)?, class, plain: None });
        let plain = classes::plain(self.graph.at(&Value::Object(object.clone())), self.keeps_zone_names);
        match &plain {
            Some(Value::String(text)) => self.charge(text.len())?,
            Some(Value::List(items) | Value::Map(items)) => {
                self.charge(items.capacity() * size_of::<Value>())?
            }
            _ => {}
        }
        Arc::get_mut(&mut object).expect("nothing refers to it yet").plain = plain;
        Ok(Value::Object(object))
    }

    /// Consumes the end marker of a map or list, if it is next.
    fn is_at_end(&mut self) -> bool {
        self.input.strip_prefix(b"Z").map(|rest| self.input = rest).is_some()
    }

    fn text(&mut self, depth: usize) -> Result<Arc<str>> {
        match self.value(depth + 1)? {
            Value::String(text) => Ok(text),
            _ => Err("expected a string".into()),
        }
    }

    fn index(&mut self, depth: usize) -> Result<usize> {
        let number =
            if let Value::Int(number) = self.value(depth + 1)? { number.try_into().ok() } else { None };
        number.ok_or_else(|| "expected a non-negative integer".into())
    }

    /// Lengths count UTF-16 code units, and each unit is encoded like a character in UTF-8.
    fn string(&mut self, mut tag: u8) -> Result<Value> {
        let mut units = Vec::new();
        loop {
            let len = match tag {
                0x00..=0x1f => i64::from(tag),
                0x30..=0x33 => self.number(i64::from(tag - 0x30), 1)?,
                b'R' | b'S' => self.number(0, 2)?,
                _ => return Err("expected a string chunk".into()),
            };
            let whole = self.input.split_at_checked(len as usize).filter(|_| tag != b'R' && units.is_empty());
            if let Some((ascii, rest)) = whole.filter(|(text, _)| text.is_ascii()) {
                self.input = rest;
                return self
                    .charge(ascii.len())
                    .map(|()| Value::String(String::from_utf8_lossy(ascii).into()));
            }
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
                self.charge(3 * units.len())?;
                return Ok(String::from_utf16(&units)
                    .map_or_else(|_| Value::Utf16(units.into()), |text| Value::String(text.into())));
            }
            tag = self.byte()?;
        }
    }

    fn bytes(&mut self, mut tag: u8) -> Result<Vec<u8>> {
        let mut bytes = Vec::new();
        loop {
            let len = match tag {
                0x20..=0x2f => i64::from(tag - 0x20),
                0x34..=0x37 => self.number(i64::from(tag - 0x34), 1)?,
                b'A' | b'B' => self.number(0, 2)?,
                _ => return Err("expected a binary chunk".into()),
            };
            bytes.extend(self.input.split_off(..len as usize).ok_or("it is truncated")?);
            if tag != b'A' {
                return self.charge(bytes.len()).map(|()| bytes);
            }
            tag = self.byte()?;
        }
    }
}
