//! Form encoding of node names, byte for byte that of the JDK's `URLEncoder`.
//!
//! It differs from generic percent-encoding in three characters: a space becomes `+`, `*` stays, `~` is encoded.

/// Encodes text as the JDK's `URLEncoder` does in UTF-8.
pub(crate) fn encode(text: &str) -> String {
    form_urlencoded::byte_serialize(text.as_bytes()).collect()
}

/// Reverses [`encode`]. Returns `None` for a malformed escape or invalid UTF-8, which `form_urlencoded::parse` would
/// silently accept.
pub(crate) fn decode(text: &str) -> Option<String> {
    if !text.split('%').skip(1).all(starts_with_hex_byte) {
        return None;
    }
    percent_encoding::percent_decode_str(&text.replace('+', " ")).decode_utf8().ok().map(String::from)
}

fn starts_with_hex_byte(text: &str) -> bool {
    text.as_bytes().get(..2).is_some_and(|digits| digits.iter().all(u8::is_ascii_hexdigit))
}

/// Whether the text contains a percent escape.
pub(super) fn looks_encoded(text: &str) -> bool {
    text.split('%').skip(1).any(starts_with_hex_byte)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_percent_encoding_is_rejected() {
        for bad in ["%", "%4", "%zz", "a%f", "%ff", "%é0"] {
            assert_eq!(decode(bad), None, "{bad}");
        }
        assert_eq!(decode("a+%e4%B8%AD*~").as_deref(), Some("a 中*~"));
    }

    #[test]
    fn form_encoding_round_trips() {
        let all: String = (1..0x3000).filter_map(char::from_u32).collect();
        assert_eq!(decode(&encode(&all)).as_deref(), Some(&*all));
        assert!(looks_encoded("hello%2CsayHi") && !looks_encoded("100%") && !looks_encoded("5%x0"));
    }
}
