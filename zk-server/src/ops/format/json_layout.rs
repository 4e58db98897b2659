//! The JSON layout of Apache's AdminServer (Jackson's default pretty printer), which shell probes match with `grep`.

use std::io::{self, Write};

use serde::Serialize;
use serde_json::Serializer;
use serde_json::ser::{Formatter, PrettyFormatter};

use super::ordered_json::Value;

/// Serializes `value` with ` : ` after keys and without line breaks between array elements.
pub(super) fn to_string(value: &Value) -> String {
    let mut serializer = Serializer::with_formatter(Vec::new(), Jackson::default());
    value.serialize(&mut serializer).expect("writing to a vector cannot fail");
    String::from_utf8(serializer.into_inner()).expect("serde_json writes UTF-8")
}

#[derive(Default)]
struct Jackson {
    objects: PrettyFormatter<'static>,
    /// The innermost object has no member yet.
    empty: bool,
}

impl Formatter for Jackson {
    fn begin_array_value<W: ?Sized + Write>(&mut self, writer: &mut W, first: bool) -> io::Result<()> {
        writer.write_all(if first { b" " } else { b", " })
    }

    fn end_array<W: ?Sized + Write>(&mut self, writer: &mut W) -> io::Result<()> {
        writer.write_all(b" ]")
    }

    fn begin_object<W: ?Sized + Write>(&mut self, writer: &mut W) -> io::Result<()> {
        self.empty = true;
        self.objects.begin_object(writer)
    }

    fn begin_object_key<W: ?Sized + Write>(&mut self, writer: &mut W, first: bool) -> io::Result<()> {
        self.empty = false;
        self.objects.begin_object_key(writer, first)
    }

    fn begin_object_value<W: ?Sized + Write>(&mut self, writer: &mut W) -> io::Result<()> {
        writer.write_all(b" : ")
    }

    fn end_object_value<W: ?Sized + Write>(&mut self, writer: &mut W) -> io::Result<()> {
        self.objects.end_object_value(writer)
    }

    fn end_object<W: ?Sized + Write>(&mut self, writer: &mut W) -> io::Result<()> {
        if std::mem::take(&mut self.empty) {
            writer.write_all(b" ")?;
        }
        self.objects.end_object(writer)
    }
}
