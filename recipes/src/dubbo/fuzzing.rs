//! The private parsers, for the fuzz targets of this repository. Not part of the API.

use std::collections::BTreeMap;

use super::Url;
use super::frame::{Frame, Outcome, Splitter};
use super::hessian::Decoder;
use super::rules::check_router;

#[derive(serde::Deserialize)]
#[expect(dead_code, reason = "it is only filled")]
struct Typed {
    a: Option<BTreeMap<String, Typed>>,
    b: Option<Vec<u8>>,
    c: Option<Vec<Typed>>,
}

/// Reads a Hessian stream as several Rust types, within this much memory.
pub fn hessian(input: &[u8], memory: usize) {
    let mut decoder = Decoder::with_memory(input, memory);
    decoder.keeps_zone_names = true;
    let Ok(value) = decoder.read() else { return };
    let node = decoder.graph.at(&value);
    drop(node.to::<serde_json::Value>());
    drop(node.to::<Typed>());
    drop(node.to::<Vec<Vec<u16>>>());
}

/// Reads `dubbo://` frames, and checks that they do not depend on how the bytes arrive.
pub fn frames(input: &[u8], memory: usize) {
    let split = |piece: usize| {
        let (mut splitter, mut frames) = (Splitter::default(), Vec::new());
        let end = input.chunks(piece).try_for_each(|piece| {
            splitter.buffer().extend_from_slice(piece);
            while let Some(frame) = splitter.next(|id| (id % 4096) as usize)? {
                frames.push(frame);
            }
            Ok::<_, String>(())
        });
        (frames, end)
    };
    let whole = split(usize::MAX);
    assert_eq!(whole, split(input.len() % 23 + 1));
    for frame in whole.0 {
        if let Frame::Reply(_, reply) = frame {
            reply.error();
            drop(reply.hessian().and_then(|body| Outcome::read(&mut Decoder::with_memory(body, memory))));
        }
    }
}

/// Reads a URL as text and as a node's name. One that may be registered must read back as itself, except that
/// its values are trimmed, as in Java.
pub fn url(text: &str) {
    for url in [text.parse(), Url::parse_node_name(text)].into_iter().flatten() {
        drop((url.service_key(), url.methods(), url.to_string(), check_router(&url)));
        if url.check_round_trip().is_ok() {
            let read = Url::parse_node_name(&url.node_name()).expect("the name of a registered URL");
            assert_eq!((read.node_name(), read.address()), (url.node_name(), url.address()));
        }
    }
}
