//! Tests the names and data of queue items against vectors recorded from Curator and kazoo.

use bytes::Bytes;
use serde_json::Value;

use super::items::{decode, encode};
use super::names::{QueueLayout, Tag, entries};

fn encodings() -> Value {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/vectors/recipes/encodings.json");
    serde_json::from_str(&std::fs::read_to_string(path).unwrap()).unwrap()
}

fn hex(data: &[u8]) -> String {
    data.iter().map(|byte| format!("{byte:02x}")).collect()
}

#[test]
fn item_framing_matches_curator() {
    for case in encodings()["curator_queue_items"].as_array().unwrap() {
        let items: Vec<Bytes> = case["items_text"]
            .as_array()
            .unwrap()
            .iter()
            .map(|item| Bytes::from(item.as_str().unwrap().to_owned()))
            .collect();
        let data = encode(&items);
        assert_eq!(hex(&data), case["hex"].as_str().unwrap());
        assert_eq!(decode(&data).unwrap(), items);
        for cut in 0..data.len() {
            assert!(decode(&data.slice(..cut)).is_err(), "{cut} of {case}");
        }
    }
    for bad in [&b""[..], b"\0\x01\0\x02\x02", b"\0\x01\0\x01\x03", b"\0\x01\0\x01\x02\0"] {
        assert!(decode(&Bytes::from_static(bad)).is_err(), "{bad:?}");
    }
    let long = b"\0\x01\0\x01\x01\xff\xff\xff\xff\x02";
    assert!(decode(&Bytes::from_static(long)).is_err());
}

#[test]
fn priority_and_delay_prefixes_match_curator() {
    let encodings = encodings();
    for case in encodings["curator_priority"].as_array().unwrap() {
        let priority = i32::try_from(case["priority"].as_i64().unwrap()).unwrap();
        let base = QueueLayout::Priority.base(Tag::Priority(priority)).unwrap();
        assert_eq!(base, case["prefix"].as_str().unwrap());
    }
    for case in encodings["curator_delay"].as_array().unwrap() {
        let base = QueueLayout::Delay.base(Tag::Due(case["epoch_ms"].as_u64().unwrap())).unwrap();
        assert_eq!(base, case["prefix"].as_str().unwrap());
    }
}

const ALL: [QueueLayout; 6] = [
    QueueLayout::Plain,
    QueueLayout::Id,
    QueueLayout::Priority,
    QueueLayout::Delay,
    QueueLayout::Kazoo,
    QueueLayout::KazooLocking,
];

fn parsed(layout: QueueLayout, name: &str) -> bool {
    !entries(layout, vec![name.to_owned()]).is_empty()
}

#[test]
fn item_names_round_trip_in_every_layout() {
    let tags = [
        (QueueLayout::Plain, Tag::None, 0),
        (QueueLayout::Id, Tag::Id("a/b|c"), 0),
        (QueueLayout::Priority, Tag::Priority(-7), 0),
        (QueueLayout::Delay, Tag::Due(1_700_000_000_000), 1_700_000_000_000),
        (QueueLayout::Kazoo, Tag::Priority(7), 0),
        (QueueLayout::KazooLocking, Tag::None, 0),
    ];
    for (layout, tag, due) in tags {
        let base = layout.base(tag).unwrap();
        for number in ["0000000012", "2147483647", "-2147483648", "-000000001"] {
            let entry = entries(layout, vec![format!("{base}{number}")]).remove(0);
            assert_eq!((entry.base(), entry.due), (base.as_str(), due), "{layout:?}");
        }
    }
    let entry = entries(QueueLayout::Id, vec!["queue-|a_b_c|0000000001".into()]).remove(0);
    assert_eq!(entry.id(), Some("a_b_c"));
}

#[test]
fn malformed_item_names_are_ignored() {
    let others = [
        "",
        "queue-",
        "queue-|",
        "queue-||",
        "queue-000000001",
        "queue-00000000001",
        "xqueue-0000000001",
        "queue-7e71b277-e3e7-4f34-8d14-7b89e3ad4d87",
        "queue-20000000050000000001",
        "queue-0000000050000000001x",
        "queue-1FFFFFFFF0000000001",
        "queue-|xyz|",
        "queue-\u{e9}\u{e9}\u{e9}\u{e9}\u{e9}\u{e9}\u{e9}\u{e9}",
        "entry-1000-0000000001",
        "entry-+12-0000000001",
        "entry-12-0000000001",
        "entry-\u{e9}\u{e9}-0000000001",
        "entry-100_0000000001",
    ];
    for name in others {
        for layout in ALL {
            assert!(!parsed(layout, name), "{name} in {layout:?}");
        }
    }
    // Digits before the sequence number are a priority. A name of one layout is invalid in the others.
    assert!(!parsed(QueueLayout::Plain, "queue-1000000050000000001"));
    assert!(!parsed(QueueLayout::Priority, "queue-0000000001"));
    assert!(!parsed(QueueLayout::Delay, "queue-|an id|0000000001"));
}

#[test]
fn items_sort_in_sequence_counter_order() {
    let mut compared = 0;
    for case in encodings()["sequence_order_constructed"].as_array().unwrap() {
        let numbers = case["names"].as_array().unwrap().iter().map(|name| name.as_str().unwrap());
        let Some(names) = numbers
            .map(|name| name.strip_prefix("x-").map(|number| format!("queue-{number}")))
            .collect::<Option<Vec<_>>>()
        else {
            continue;
        };
        let order = case["order"].as_array().unwrap().iter().map(|at| at.as_u64().unwrap());
        let expected: Vec<_> = order.map(|at| names[usize::try_from(at).unwrap()].clone()).collect();
        let sorted: Vec<_> = entries(QueueLayout::Plain, names).into_iter().map(|entry| entry.name).collect();
        assert_eq!(sorted, expected, "{}", case["note"]);
        compared += 1;
    }
    assert_eq!(compared, 3, "the cases that have only `x-` names");
}
