//! The flags and the text, address and parameter patterns of Dubbo's rules.

use std::net::IpAddr;

use ipnet::IpNet;
use regex_lite::{Regex, RegexBuilder};
use serde::Deserialize;

use crate::dubbo::Url;

pub const ANY_HOST: &str = "0.0.0.0";
const MAX_REGEX_BYTES: usize = 64 << 10;

/// A boolean in any spelling of YAML 1.1, which Dubbo reads, quoted or not.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub struct Flag(pub bool);

impl TryFrom<String> for Flag {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        match text.to_ascii_lowercase().as_str() {
            "true" | "yes" | "on" => Ok(Flag(true)),
            "false" | "no" | "off" => Ok(Flag(false)),
            _ => Err(format!("expected true or false, found {text:?}")),
        }
    }
}

/// A regular expression that must match the whole text, as in Java.
#[derive(Debug, Deserialize)]
#[serde(try_from = "String")]
struct WholeRegex(Regex);

impl TryFrom<String> for WholeRegex {
    type Error = regex_lite::Error;

    fn try_from(pattern: String) -> Result<Self, Self::Error> {
        RegexBuilder::new(&format!("^(?:{pattern})$")).size_limit(MAX_REGEX_BYTES).build().map(WholeRegex)
    }
}

#[derive(Debug, Deserialize)]
pub struct TextMatch {
    exact: Option<String>,
    prefix: Option<String>,
    regex: Option<WholeRegex>,
    wildcard: Option<String>,
    empty: Option<String>,
    noempty: Option<String>,
}

impl TextMatch {
    /// Only the first field that is set counts. Dubbo's `wildcard` is either `*` or an exact value.
    pub fn matches(&self, text: Option<&str>) -> bool {
        match (self, text) {
            (TextMatch { exact: Some(exact), .. }, Some(text)) => exact == text,
            (TextMatch { prefix: Some(prefix), .. }, Some(text)) => text.starts_with(prefix),
            (TextMatch { regex: Some(regex), .. }, Some(text)) => regex.0.is_match(text),
            (TextMatch { wildcard: Some(pattern), .. }, Some(text)) => pattern == "*" || pattern == text,
            (TextMatch { empty: Some(_), .. }, _) => text.is_none_or(str::is_empty),
            _ => self.noempty.is_some() && text.is_some_and(|text| !text.is_empty()),
        }
    }
}

#[derive(Debug, Deserialize)]
pub struct ParamMatch {
    key: String,
    value: TextMatch,
}

impl ParamMatch {
    pub fn matches(&self, url: &Url) -> bool {
        self.value.matches(url.decoded(&self.key).as_deref())
    }
}

#[derive(Debug, Deserialize)]
pub struct AddressMatch {
    exact: Option<String>,
    wildcard: Option<String>,
    /// Dubbo's spelling of CIDR.
    #[serde(alias = "cidr")]
    cird: Option<String>,
}

impl AddressMatch {
    /// `text` is the host or the address of `url`. Only the first field that is set counts.
    pub fn matches(&self, url: &Url, text: &str) -> bool {
        match self {
            AddressMatch { cird: Some(pattern), .. } => ip_matches(pattern, url),
            AddressMatch { wildcard: Some(pattern), .. } => {
                pattern == ANY_HOST || glob_matches(pattern, text)
            }
            _ => self.exact.as_deref() == Some(text),
        }
    }
}

/// Matches `host`, `host:port`, `0.0.0.0`, `0.0.0.0:port` or `0.0.0.0:*`.
pub fn address_matches(pattern: &str, url: &Url) -> bool {
    let on_host = |host: &str| match pattern.strip_prefix(host) {
        Some("") => true,
        Some(":*") => host == ANY_HOST,
        Some(port) => {
            port.strip_prefix(':').is_some_and(|port| port.parse().ok() == Some(url.port().unwrap_or(0)))
        }
        None => false,
    };
    on_host(url.host()) || on_host(ANY_HOST)
}

/// Matches a CIDR range, `*`, `0.0.0.0:port`, or a host with an optional port. Each part of an IP address may be `*` or
/// a range such as `1-9`.
pub fn ip_matches(pattern: &str, url: &Url) -> bool {
    let (pattern, host) = (pattern.trim(), url.host().trim_matches(['[', ']']));
    let ip = host.parse::<IpAddr>().ok();
    if let Ok(range) = pattern.parse::<IpNet>() {
        return ip.is_some_and(|ip| range.contains(&ip));
    }
    let (pattern, port) = match pattern.rsplit_once(':') {
        Some((host, port)) if host.ends_with(']') || !host.contains(':') => (host, Some(port)),
        _ => (pattern, None),
    };
    if port.is_some_and(|port| port.parse().ok() != Some(url.port().unwrap_or(0))) {
        return false;
    }
    let pattern = pattern.trim_matches(['[', ']']);
    if matches!(pattern, "*" | "*.*.*.*") || (pattern == ANY_HOST && port.is_some()) || pattern == host {
        return true;
    }
    let (parts, separator, radix) = match ip {
        Some(ip) if pattern.parse::<IpAddr>().is_ok_and(|other| other.to_canonical() == ip) => return true,
        Some(IpAddr::V4(ip)) => (ip.octets().map(u16::from).to_vec(), '.', 10),
        Some(IpAddr::V6(ip)) => (ip.segments().to_vec(), ':', 16),
        None => return false,
    };
    let part_matches = |(mask, part): (&str, &u16)| {
        let (min, max) = mask.split_once('-').unwrap_or((mask, mask));
        let bounds = u16::from_str_radix(min, radix).ok().zip(u16::from_str_radix(max, radix).ok());
        mask == "*" || bounds.is_some_and(|(min, max)| (min..=max).contains(part))
    };
    pattern.split(separator).count() == parts.len() && pattern.split(separator).zip(&parts).all(part_matches)
}

/// The last `*` of the pattern matches any text. As in Dubbo, the parts before and after it may overlap.
pub fn glob_matches(pattern: &str, text: &str) -> bool {
    match pattern.rsplit_once('*') {
        Some((prefix, suffix)) => text.starts_with(prefix) && text.ends_with(suffix),
        None => pattern == text,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ip_patterns_have_ranges_wildcards_and_ports() {
        for (address, matching, other) in [
            (
                "10.0.0.7:80",
                &[
                    "10.0.0.7",
                    "[::ffff:10.0.0.7]:80",
                    "10.0.0.1-9:80",
                    "10.*.0.*",
                    "10.0.0.0/29",
                    "0.0.0.0:80",
                    "*",
                ][..],
                &["10.0.0.7:8", "10.0.0.1-6", "10.*", "10.0.0.0/30", "0.0.0.0"][..],
            ),
            (
                "[fd00::a]:80",
                &["fd00:0::a", "[fd00::a]:80", "fd00:0:0:0:0:0:*:1-f"],
                &["[fd00::a]:8", "10.0.0.*"],
            ),
            ("shop-1:80", &["shop-1", "shop-1:80"], &["shop-2"]),
        ] {
            let url = format!("tri://{address}").parse().unwrap();
            for pattern in matching.iter().chain(other) {
                assert_eq!(ip_matches(pattern, &url), matching.contains(pattern), "{pattern} for {address}");
            }
        }
    }
}
