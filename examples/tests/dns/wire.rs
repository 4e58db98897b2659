//! A DNS message codec (RFC 1035, section 4) that is independent of the server's library, so that a bug
//! in either implementation is detected by the other.

use std::net::IpAddr;

pub const A: u16 = 1;
pub const SOA: u16 = 6;
pub const TXT: u16 = 16;
pub const AAAA: u16 = 28;
pub const SRV: u16 = 33;
pub const OPT: u16 = 41;
pub const AXFR: u16 = 252;
pub const ANY: u16 = 255;
pub const PRIVATE_USE: u16 = 0xff01;

pub const NO_ERROR: u8 = 0;
pub const FORMAT_ERROR: u8 = 1;
pub const NAME_ERROR: u8 = 3;
pub const NOT_IMPLEMENTED: u8 = 4;
pub const REFUSED: u8 = 5;

/// Encodes a query. With `payload`, adds an EDNS record that advertises this UDP payload size.
pub fn query(id: u16, name: &str, kind: u16, payload: Option<u16>) -> Vec<u8> {
    let mut bytes = Vec::new();
    // Recursion desired; one question, and an optional additional record.
    for word in [id, 0x0100, 1, 0, 0, u16::from(payload.is_some())] {
        bytes.extend(word.to_be_bytes());
    }
    for label in name.split('.').filter(|label| !label.is_empty()) {
        bytes.push(label.len() as u8);
        bytes.extend(label.as_bytes());
    }
    bytes.push(0);
    bytes.extend([kind.to_be_bytes(), 1u16.to_be_bytes()].concat());
    if let Some(payload) = payload {
        bytes.push(0);
        bytes.extend([OPT.to_be_bytes(), payload.to_be_bytes()].concat());
        bytes.extend([0; 6]);
    }
    bytes
}

/// A parsed DNS response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reply {
    pub id: u16,
    pub opcode: u8,
    pub code: u8,
    pub authoritative: bool,
    pub truncated: bool,
    pub recursion_desired: bool,
    /// Name, type and class.
    pub questions: Vec<(String, u16, u16)>,
    pub answers: Vec<Record>,
    pub authorities: Vec<Record>,
    pub additionals: Vec<Record>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Record {
    pub name: String,
    pub kind: u16,
    pub class: u16,
    pub ttl: u32,
    pub data: Data,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Data {
    Address(IpAddr),
    Srv { priority: u16, weight: u16, port: u16, target: String },
    Soa { minimum: u32 },
    Other(Vec<u8>),
}

impl Reply {
    /// Parses a response. Panics if it is malformed or has trailing bytes.
    pub fn read(bytes: &[u8]) -> Reply {
        let mut reader = Reader { bytes, at: 0 };
        let (id, flags) = (reader.u16(), reader.u16());
        assert_eq!(flags & 0x80f0, 0x8000, "a response, no recursion, reserved bits 0: {flags:04x}");
        let counts = [(); 4].map(|()| reader.u16());
        let questions = (0..counts[0]).map(|_| (reader.name(), reader.u16(), reader.u16())).collect();
        let mut records = |count| (0..count).map(|_| reader.record()).collect();
        let reply = Reply {
            id,
            opcode: (flags >> 11) as u8 & 0xf,
            code: flags as u8 & 0xf,
            authoritative: flags & 0x0400 != 0,
            truncated: flags & 0x0200 != 0,
            recursion_desired: flags & 0x0100 != 0,
            questions,
            answers: records(counts[1]),
            authorities: records(counts[2]),
            additionals: records(counts[3]),
        };
        assert_eq!(reader.at, bytes.len(), "trailing bytes after the last record");
        reply
    }

    /// The addresses in the answer section, sorted.
    pub fn addresses(&self) -> Vec<IpAddr> {
        let mut addresses: Vec<IpAddr> = self.answers.iter().filter_map(Record::address).collect();
        addresses.sort_unstable();
        addresses
    }
}

impl Record {
    pub fn address(&self) -> Option<IpAddr> {
        match self.data {
            Data::Address(address) => Some(address),
            _ => None,
        }
    }
}

struct Reader<'a> {
    bytes: &'a [u8],
    at: usize,
}

impl Reader<'_> {
    fn take<const N: usize>(&mut self) -> [u8; N] {
        self.at += N;
        self.bytes[self.at - N..self.at].try_into().unwrap()
    }

    fn u16(&mut self) -> u16 {
        u16::from_be_bytes(self.take())
    }

    fn u32(&mut self) -> u32 {
        u32::from_be_bytes(self.take())
    }

    /// Reads a name, in lower case. Parsing resumes after its first compression pointer, if any.
    fn name(&mut self) -> String {
        let mut labels = Vec::new();
        let mut end = None;
        loop {
            let start = self.at;
            let [len] = self.take();
            match len {
                0 => break,
                1..=63 => {
                    let label = &self.bytes[self.at..self.at + usize::from(len)];
                    labels.push(String::from_utf8(label.to_ascii_lowercase()).unwrap());
                    self.at += usize::from(len);
                }
                0xc0.. => {
                    let [low] = self.take();
                    end = end.or(Some(self.at));
                    self.at = usize::from(len & 0x3f) << 8 | usize::from(low);
                    assert!(self.at < start, "compression pointers must point backwards");
                }
                _ => panic!("a label of {len} bytes"),
            }
        }
        self.at = end.unwrap_or(self.at);
        labels.join(".")
    }

    fn record(&mut self) -> Record {
        let (name, kind, class, ttl, len) =
            (self.name(), self.u16(), self.u16(), self.u32(), usize::from(self.u16()));
        let end = self.at + len;
        let data = match kind {
            A => Data::Address(IpAddr::from(self.take::<4>())),
            AAAA => Data::Address(IpAddr::from(self.take::<16>())),
            SRV => {
                Data::Srv { priority: self.u16(), weight: self.u16(), port: self.u16(), target: self.name() }
            }
            SOA => {
                let _names = (self.name(), self.name());
                let [_serial, _refresh, _retry, _expire, minimum] = [(); 5].map(|()| self.u32());
                Data::Soa { minimum }
            }
            _ => {
                self.at = end;
                Data::Other(self.bytes[end - len..end].to_vec())
            }
        };
        assert_eq!(self.at, end, "wrong RDLENGTH in a record of type {kind}");
        Record { name, kind, class, ttl, data }
    }
}
