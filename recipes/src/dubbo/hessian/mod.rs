//! Hessian 2, the serialization of Dubbo's metadata service and of Java interfaces.
//!
//! A stream is decoded to a graph, in which each list, map and object exists once. References are followed only as far as the
//! Rust type asks, so a cycle is harmless unless the type is recursive too.

#![cfg_attr(not(feature = "tonic"), allow(dead_code, reason = "the metadata service needs only a part"))]

pub(crate) mod classes;
mod decode;
mod deserialize;
mod encode;

use std::sync::Arc;

pub(crate) use decode::Decoder;
pub(crate) use encode::Encoder;

pub(crate) type Result<T> = std::result::Result<T, String>;

/// Of a Rust value. The graph has no such limit.
const MAX_DEPTH: usize = 64;
/// The memory for the graph and for the Rust value together, which a short input could otherwise make arbitrarily large.
pub(crate) const MAX_MEMORY: usize = 256 << 20;
/// What the allocator and a reference count add to each allocation.
const ALLOCATION_BYTES: usize = 32;

/// Cheap to clone.
#[derive(Clone)]
pub(crate) enum Value {
    Null,
    Bool(bool),
    /// Also a date, in milliseconds since the Unix epoch.
    Int(i64),
    Double(f64),
    String(Arc<str>),
    /// A string with an unpaired surrogate.
    Utf16(Arc<[u16]>),
    Bytes(Arc<[u8]>),
    /// An index into the graph. The remaining variants occur only there.
    Reference(usize),
    List(Arc<Vec<Value>>),
    /// Keys and values in turn.
    Map(Arc<Vec<Value>>),
    Object(Arc<Object>),
    /// Why it has no form in Rust. That is an error only if it is read.
    Unreadable(&'static str),
}

pub(crate) struct Object {
    class: Arc<Class>,
    fields: Vec<Value>,
    /// The text, number or collection that it stands for.
    plain: Option<Value>,
}

struct Class {
    name: Arc<str>,
    /// A field that a subclass declares again arrives twice, and all but the last are `None`: Dubbo writes the subclass's last.
    fields: Vec<Option<Arc<str>>>,
}

impl Object {
    fn fields(&self) -> impl Iterator<Item = (&Arc<str>, &Value)> {
        self.class.fields.iter().zip(&self.fields).filter_map(|(name, value)| Some((name.as_ref()?, value)))
    }
}

#[derive(Clone, Copy)]
struct Budget {
    used: usize,
    limit: usize,
}

impl Budget {
    fn charge(&mut self, bytes: usize) -> Result<()> {
        self.used = self.used.saturating_add(bytes);
        if self.used > self.limit {
            Err(format!("it expands to more than {} MiB", self.limit >> 20))
        } else {
            Ok(())
        }
    }
}

/// The bytes that a vector of this length allocates for one more element.
fn growth(len: usize, element_bytes: usize) -> usize {
    match len {
        0 => ALLOCATION_BYTES + 4 * element_bytes,
        // The spare capacity of a large one takes no memory until it is used.
        _ if len.saturating_mul(element_bytes) > 2 << 20 => element_bytes,
        4.. if len.is_power_of_two() => len.saturating_mul(element_bytes),
        _ => 0,
    }
}

/// The lists, maps and objects of one stream.
pub(crate) struct Graph {
    nodes: Vec<Value>,
    budget: Budget,
    /// The memory of the values that [`take`](Self::take) has made.
    pub taken: usize,
}

impl Graph {
    pub fn free_memory(&self) -> usize {
        self.budget.limit.saturating_sub(self.budget.used)
    }

    pub fn at<'a>(&'a self, value: &'a Value) -> Node<'a> {
        Node {
            graph: self,
            value: if let Value::Reference(index) = value { &self.nodes[*index] } else { value },
        }
    }
}

/// A value with its graph.
#[derive(Clone, Copy)]
pub(crate) struct Node<'a> {
    graph: &'a Graph,
    value: &'a Value,
}

impl<'a> Node<'a> {
    pub fn class(self) -> Option<&'a str> {
        if let Value::Object(object) = self.value { Some(&object.class.name) } else { None }
    }

    pub fn field(self, name: &str) -> Option<Self> {
        let Value::Object(object) = self.value else {
            return self.entries().find(|(key, _)| key.as_str() == Some(name)).map(|(_, value)| value);
        };
        object.fields().find(|(key, _)| &***key == name).map(|(_, value)| self.graph.at(value))
    }

    /// `None` unless it is a list.
    pub fn items(self) -> Option<&'a [Value]> {
        if let Value::List(items) = self.plain() { Some(items) } else { None }
    }

    /// Empty unless it is a map.
    pub fn entries(self) -> impl Iterator<Item = (Self, Self)> {
        let items = if let Value::Map(items) = self.plain() { &items[..] } else { &[] };
        items.as_chunks().0.iter().map(|[key, value]| (self.graph.at(key), self.graph.at(value)))
    }

    fn plain(self) -> &'a Value {
        if let Value::Object(object) = self.value {
            object.plain.as_ref().unwrap_or(self.value)
        } else {
            self.value
        }
    }

    pub fn as_str(self) -> Option<&'a str> {
        if let Value::String(text) = self.plain() { Some(text) } else { None }
    }

    pub fn as_int(self) -> Option<i64> {
        if let Value::Int(number) = self.plain() { Some(*number) } else { None }
    }

    /// A string, number or boolean as text, for messages and attachments.
    pub fn to_text(self) -> Option<String> {
        Some(match self.value {
            Value::String(text) => text.to_string(),
            Value::Utf16(units) => String::from_utf16_lossy(units),
            Value::Bool(flag) => flag.to_string(),
            Value::Int(int) => int.to_string(),
            Value::Double(double) => format!("{double:?}"),
            _ => return None,
        })
    }
}

/// Whether `T` is `Known`, or a reference to it. serde does not tell, and `TypeId` needs `'static`.
pub(crate) fn is_type<T: ?Sized, Known>() -> bool {
    std::any::type_name::<T>().trim_start_matches('&') == std::any::type_name::<Known>()
}

#[cfg(test)]
mod tests;
