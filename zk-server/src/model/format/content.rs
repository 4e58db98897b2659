//! The name and data of a node in one allocation.

/// Flag in the name length: the data is null.
pub(crate) const NULL_DATA: u32 = 1 << 31;

/// A node's name and data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Content {
    bytes: Box<[u8]>,
    name_len: u32,
}

impl Content {
    /// Packs a name (without a slash) and data. `None` is null data, which differs from empty data.
    pub fn new(name: &[u8], data: Option<&[u8]>) -> Self {
        let mut bytes = Vec::with_capacity(name.len() + data.map_or(0, <[u8]>::len));
        bytes.extend_from_slice(name);
        bytes.extend_from_slice(data.unwrap_or_default());
        let name_len = name.len() as u32 | if data.is_none() { NULL_DATA } else { 0 };
        Content { bytes: bytes.into_boxed_slice(), name_len }
    }

    /// Packs the last component of `path` and the data.
    pub fn of(path: &str, data: Option<&[u8]>) -> Self {
        let name = path.rsplit('/').next().unwrap_or_default();
        Content::new(name.as_bytes(), data)
    }

    /// The data.
    pub fn data(&self) -> Option<&[u8]> {
        (self.name_len & NULL_DATA == 0).then(|| &self.bytes[self.name_len as usize..])
    }

    pub(crate) fn name(&self) -> &[u8] {
        &self.bytes[..(self.name_len & !NULL_DATA) as usize]
    }
}
