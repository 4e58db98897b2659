//! Access control of the HTTP ports.

use std::net::IpAddr;

use hyper::header::{AUTHORIZATION, HOST, ORIGIN, REFERER};
use hyper::http::uri::Authority;
use hyper::{HeaderMap, StatusCode, Uri};

use super::Rejection;
use crate::engine::auth::{AuthOutcome, ConnAuth, administers};
use crate::engine::tree::ROOT;
use crate::net::is_local_peer;
use crate::ops::http_ports::listener::Request;
use crate::runtime::state::State;

/// Guards requests that reveal paths or settings, or change state. `state` is `None` while the server starts.
pub(super) fn require_local_or_admin(state: Option<&State>, request: &Request) -> Result<(), Rejection> {
    if is_local(request) {
        return Ok(());
    }
    require_admin(
        state.ok_or_else(|| Rejection::unavailable("The server is starting or has failed"))?,
        request,
    )
}

/// Requires `Authorization: digest super:<password>`. The error texts are Apache's.
///
/// Apache consults the ACL of `/` instead. By default any client can rewrite that ACL and so appoint itself, which is
/// why it only counts with `admin.legacyRootAcl`.
pub(super) fn require_admin(state: &State, request: &Request) -> Result<(), Rejection> {
    let Some(header) = request.headers.get(AUTHORIZATION) else {
        return Err(Rejection::new(StatusCode::UNAUTHORIZED, "Auth info is missing for the command"));
    };
    let mut parts = header.as_bytes().splitn(2, |byte| *byte == b' ');
    let scheme = parts.next().and_then(|scheme| str::from_utf8(scheme).ok());
    let outcome = state.net.providers.authenticate(&ConnAuth::new(request.remote), scheme, parts.next());
    let AuthOutcome::Ok(auth) = outcome else {
        return Err(Rejection::new(StatusCode::UNAUTHORIZED, "Not authenticated"));
    };
    let legacy = state.config.admin_commands.legacy_root_acl;
    if auth.is_super() || (legacy && administers(state.net.shared.tree.read().acl(ROOT), &auth)) {
        return Ok(());
    }
    Err(Rejection::new(StatusCode::FORBIDDEN, "Not authorized"))
}

/// Headers that proxies add. A name that ends in `-` is a prefix.
const RELAY_HEADERS: &[&str] = &[
    "forwarded",
    "via",
    "x-forwarded",
    "x-forwarded-",
    "x-original-",
    "x-real-ip",
    "x-client-ip",
    "x-cluster-client-ip",
    "client-ip",
    "true-client-ip",
    "cf-connecting-ip",
    "cdn-loop",
    "proxy-",
    "x-envoy-",
    "l5d-",
];

/// Whether a local user made the request. A loopback peer is not enough: it may be a reverse proxy or a sidecar, or a
/// browser that a foreign page directs here by a cross-site request or DNS rebinding.
fn is_local(request: &Request) -> bool {
    let headers = &request.headers;
    let mut hosts = headers.get_all(HOST).iter().map(|host| Authority::try_from(host.as_bytes()));
    let (Some(Ok(host)), None) = (hosts.next(), hosts.next()) else { return false };
    is_local_peer(request.remote.ip())
        && is_loopback_name(host.host())
        && !headers.keys().any(|name| is_relay_header(name.as_str()))
        && !is_cross_site(headers, &host)
}

fn is_loopback_name(host: &str) -> bool {
    host.eq_ignore_ascii_case("localhost")
        || host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok_and(|ip| ip.to_canonical().is_loopback())
}

fn is_relay_header(name: &str) -> bool {
    RELAY_HEADERS
        .iter()
        .any(|known| if known.ends_with('-') { name.starts_with(known) } else { name == *known })
}

/// Whether a browser made the request for a page that this port did not serve.
fn is_cross_site(headers: &HeaderMap, host: &Authority) -> bool {
    let is_own_page = |url: &[u8]| Uri::try_from(url).is_ok_and(|url| url.authority() == Some(host));
    headers.contains_key(ORIGIN)
        || headers.get_all("sec-fetch-site").iter().any(|site| site != "none" && site != "same-origin")
        || !headers.get_all(REFERER).iter().all(|url| is_own_page(url.as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_direct_loopback_requests_are_local() {
        for (remote, name, value, expected) in [
            ("127.0.0.1:1", "host", "localhost:8080", true),
            ("[::1]:1", "host", "[::1]:8080", true),
            ("[::ffff:127.0.0.1]:1", "sec-fetch-site", "none", true),
            ("192.0.2.1:1", "host", "localhost", false),
            ("127.0.0.6:1", "host", "localhost", false),
            ("127.0.0.1:1", "host", "localhost.example", false),
            ("127.0.0.1:1", "sec-fetch-site", "cross-site", false),
            ("127.0.0.1:1", "origin", "null", false),
            ("127.0.0.1:1", "x-forwarded-for", "192.0.2.1", false),
        ] {
            let mut request = Request {
                method: hyper::Method::GET,
                path: "/".into(),
                query: String::new(),
                headers: [(name.parse().unwrap(), value.parse().unwrap())].into_iter().collect(),
                remote: remote.parse().unwrap(),
            };
            request.headers.entry(HOST).or_insert("localhost".parse().unwrap());
            assert_eq!(is_local(&request), expected, "{remote} {name}: {value}");
        }
    }
}
