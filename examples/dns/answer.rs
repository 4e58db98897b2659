//! Answers to DNS queries, from a zone of names.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use simple_dns::rdata::{A, AAAA, OPT, RData, SOA, SRV};
use simple_dns::{
    CLASS, Name, OPCODE, Packet, PacketFlag, QTYPE, Question, RCODE, ResourceRecord, TYPE, header_buffer,
};
use zk_recipes::naming::{Endpoint, Zone};

/// Maximum size in bytes of a UDP response without EDNS (RFC 1035).
const UDP_LEN: u16 = 512;
/// Maximum size of any UDP response, chosen to avoid fragmentation.
const UDP_LEN_MAX: u16 = 1232;
/// Maximum number of additional records: one for EDNS and one for a signature. The parser allocates for the count
/// that a query declares, so the count must be bounded.
const ADDITIONAL_MAX: u16 = 2;
/// The subdomain whose names encode addresses.
const ADDRESSES: &str = "addr";

/// The transport of a query, which limits the response size.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Via {
    /// In a datagram.
    Udp,
    /// Over a connection.
    Tcp,
}

/// The data needed to answer queries.
#[derive(Debug)]
pub struct Answers {
    zone: Zone,
    origin: Name<'static>,
    ttl: u32,
}

/// What a name resolves to.
enum Owner {
    /// The domain itself.
    Origin,
    /// The address encoded in the name.
    Address(IpAddr),
    /// Servers, by priority.
    Servers(Vec<Endpoint>),
    /// The same servers, under their SRV-only name.
    Service(Vec<Endpoint>),
    /// An empty non-terminal. NXDOMAIN would stop resolvers from querying the names below it (RFC 8020).
    Between,
}

impl Answers {
    /// Serves `zone` under the domain `origin`. Resolvers may cache positive and negative responses for `ttl`
    /// seconds. Fails if `origin` is invalid or too long to have subdomains.
    pub fn new(zone: Zone, origin: &str, ttl: u32) -> simple_dns::Result<Self> {
        let origin = Name::new(origin)?.into_owned();
        below(&to_label(Ipv6Addr::UNSPECIFIED.into()), ADDRESSES, &origin)?;
        Ok(Answers { zone, origin, ttl })
    }

    /// Returns the encoded response to an encoded query, or `None` if the input is not a query. Replying to a
    /// response could make two servers loop forever.
    pub fn answer(&self, query: &[u8], via: Via) -> Option<Vec<u8>> {
        let id = header_buffer::id(query).ok()?;
        if header_buffer::has_flags(query, PacketFlag::RESPONSE).ok()? {
            return None;
        }
        let mut reply = Packet::new_reply(id);
        if header_buffer::has_flags(query, PacketFlag::RECURSION_DESIRED).ok()? {
            reply.set_flags(PacketFlag::RECURSION_DESIRED);
        }
        *reply.opcode_mut() = header_buffer::opcode(query).ok()?;
        let (code, size_max) = match read(query) {
            Ok((question, edns)) => {
                *reply.opt_mut() = edns.map(|_| OPT {
                    opt_codes: Vec::new(),
                    udp_packet_size: UDP_LEN_MAX,
                    version: 0,
                    flags: 0,
                });
                let code = self.fill(&question, &mut reply);
                reply.questions.push(question);
                (code, edns.unwrap_or(UDP_LEN).clamp(UDP_LEN, UDP_LEN_MAX))
            }
            Err(code) => (code, UDP_LEN),
        };
        *reply.rcode_mut() = code;
        write(reply, if via == Via::Udp { size_max } else { u16::MAX })
    }

    /// Adds what the question asks for.
    fn fill<'a>(&self, question: &Question<'a>, reply: &mut Packet<'a>) -> RCODE {
        let name = &question.qname;
        let ours = *name == self.origin || name.is_subdomain_of(&self.origin);
        if !ours || question.qclass != CLASS::IN.into() || matches!(question.qtype, QTYPE::AXFR | QTYPE::IXFR)
        {
            return RCODE::Refused;
        }
        reply.set_flags(PacketFlag::AUTHORITATIVE_ANSWER);
        let owner = self.owner(name);
        let code = if owner.is_some() { RCODE::NoError } else { RCODE::NameError };
        match owner {
            Some(Owner::Origin) => reply.answers.push(self.soa()),
            Some(Owner::Address(address)) => reply.answers.push(self.address(name, address)),
            Some(Owner::Servers(servers)) => {
                let mut addresses = addresses(&servers);
                // Many clients use the first record. The query ID is random enough to spread them.
                let turn = usize::from(reply.id()).checked_rem(addresses.len()).unwrap_or(0);
                addresses.rotate_left(turn);
                reply.answers.extend(addresses.into_iter().map(|address| self.address(name, address)));
                self.add_services(question, &servers, reply);
            }
            Some(Owner::Service(servers)) => self.add_services(question, &servers, reply),
            Some(Owner::Between) | None => {}
        }
        reply.answers.retain(|record| record.match_qtype(question.qtype));
        if reply.answers.is_empty() {
            // The SOA record sets the negative caching time (RFC 2308).
            reply.name_servers.push(self.soa());
        }
        code
    }

    /// Resolves a name in this zone, or returns `None` if it does not exist.
    fn owner(&self, name: &Name<'_>) -> Option<Owner> {
        let len = name.get_labels().len().saturating_sub(self.origin.get_labels().len());
        let labels: Option<Vec<String>> = name.as_bytes().take(len).map(text).collect();
        let labels = labels?;
        let labels: Vec<&str> = labels.iter().map(String::as_str).collect();
        if labels.is_empty() {
            return Some(Owner::Origin);
        }
        if let [label, ADDRESSES] = labels[..]
            && let Some(address) = of_label(label)
        {
            return Some(Owner::Address(address));
        }
        if let Some(servers) = self.zone.look_up(&labels.join(".")) {
            return Some(Owner::Servers(servers));
        }
        if let [service, "_tcp" | "_udp", domain @ ..] = &labels[..]
            && let Some(service) = service.strip_prefix('_')
        {
            let name = [&[service], domain].concat().join(".");
            return self.zone.look_up(&name).map(Owner::Service);
        }
        let has_below = match &labels[..] {
            [ADDRESSES] => true,
            ["_tcp" | "_udp", domain @ ..] => self.has_below(&domain.join(".")),
            labels => self.has_below(&labels.join(".")),
        };
        has_below.then_some(Owner::Between)
    }

    fn has_below(&self, domain: &str) -> bool {
        let names = self.zone.names();
        domain.is_empty() && !names.is_empty()
            || names.iter().filter_map(|name| name.strip_suffix(domain)).any(|rest| rest.ends_with('.'))
    }

    /// Adds the servers' SRV records, if requested, and their targets' addresses.
    fn add_services<'a>(&self, question: &Question<'a>, servers: &[Endpoint], reply: &mut Packet<'a>) {
        if !matches!(question.qtype, QTYPE::TYPE(TYPE::SRV) | QTYPE::ANY) {
            return;
        }
        let mut told = BTreeSet::new();
        for Endpoint { host, port, priority, weight } in servers {
            let address: Option<IpAddr> = host.parse().ok();
            let target = match address {
                Some(address) => below(&to_label(address), ADDRESSES, &self.origin),
                None => Name::new(host).map(Name::into_owned),
            };
            // A target of "." would mean that the service is unavailable.
            let Some(target) = target.ok().filter(|name| !name.get_labels().is_empty()) else { continue };
            if let Some(address) = address.filter(|address| told.insert(*address)) {
                reply.additional_records.push(self.address(&target, address));
            }
            let srv = SRV { priority: *priority, weight: *weight, port: *port, target };
            reply.answers.push(self.record(question.qname.clone(), RData::SRV(srv)));
        }
    }

    fn address<'a>(&self, name: &Name<'a>, address: IpAddr) -> ResourceRecord<'a> {
        let data = match address {
            IpAddr::V4(address) => RData::A(A::from(address)),
            IpAddr::V6(address) => RData::AAAA(AAAA::from(address)),
        };
        self.record(name.clone(), data)
    }

    /// The SOA record, which is mandatory even without zone transfers.
    fn soa(&self) -> ResourceRecord<'static> {
        let soa = SOA {
            mname: self.origin.clone(),
            rname: self.origin.clone(),
            serial: 1,
            refresh: 3600,
            retry: 600,
            expire: 86400,
            minimum: self.ttl,
        };
        self.record(self.origin.clone(), RData::SOA(soa))
    }

    fn record<'a>(&self, name: Name<'a>, data: RData<'a>) -> ResourceRecord<'a> {
        ResourceRecord::new(name, CLASS::IN, self.ttl, data)
    }
}

/// Parses a query into its question and its EDNS payload size, if any.
fn read(query: &[u8]) -> Result<(Question<'_>, Option<u16>), RCODE> {
    let malformed = |_| RCODE::FormatError;
    if header_buffer::opcode(query).map_err(malformed)? != OPCODE::StandardQuery {
        return Err(RCODE::NotImplemented);
    }
    let one_question = header_buffer::questions(query).map_err(malformed)? == 1
        && header_buffer::answers(query).map_err(malformed)? == 0
        && header_buffer::name_servers(query).map_err(malformed)? == 0;
    if !one_question || header_buffer::additional_records(query).map_err(malformed)? > ADDITIONAL_MAX {
        return Err(RCODE::FormatError);
    }
    let mut query = Packet::parse(query).map_err(malformed)?;
    let edns = query.opt().map(|opt| opt.udp_packet_size);
    let again = query.additional_records.iter().any(|record| record.rdata.type_code() == TYPE::OPT);
    query.questions.pop().filter(|_| !again).map(|question| (question, edns)).ok_or(RCODE::FormatError)
}

/// Encodes the reply. If it is too long, drops the additional records. If it is still too long, drops all records
/// and marks it truncated, so that the client retries over TCP.
fn write(mut reply: Packet<'_>, len_max: u16) -> Option<Vec<u8>> {
    let fits = |reply: &Packet<'_>| {
        let bytes = reply.build_bytes_vec_compressed().ok()?;
        (bytes.len() <= usize::from(len_max)).then_some(bytes)
    };
    if let Some(bytes) = fits(&reply) {
        return Some(bytes);
    }
    reply.additional_records.clear();
    if let Some(bytes) = fits(&reply) {
        return Some(bytes);
    }
    reply.answers.clear();
    reply.name_servers.clear();
    reply.set_flags(PacketFlag::TRUNCATION);
    fits(&reply)
}

/// Address records have no priority, so only the most preferred servers are included.
fn addresses(servers: &[Endpoint]) -> Vec<IpAddr> {
    let known: Vec<(u16, IpAddr)> =
        servers.iter().filter_map(|server| Some((server.priority, server.host.parse().ok()?))).collect();
    let first = known.iter().map(|(priority, _)| *priority).min();
    let known = known.into_iter().filter(|(priority, _)| Some(*priority) == first);
    let mut addresses: Vec<IpAddr> = known.map(|(_, address)| address).collect();
    addresses.sort_unstable();
    addresses.dedup();
    addresses
}

fn below(label: &str, name: &str, origin: &Name<'_>) -> simple_dns::Result<Name<'static>> {
    Ok(Name::new(&format!("{label}.{name}.{origin}"))?.into_owned())
}

/// Converts a label to text. A dot inside a label is not a separator.
fn text(label: &[u8]) -> Option<String> {
    let label = str::from_utf8(label).ok().filter(|label| !label.contains('.'))?;
    Some(label.to_ascii_lowercase())
}

/// An address as a label: `10-0-0-1`, or 32 hexadecimal digits.
fn to_label(address: IpAddr) -> String {
    match address {
        IpAddr::V4(address) => address.to_string().replace('.', "-"),
        IpAddr::V6(address) => format!("{:032x}", address.to_bits()),
    }
}

fn of_label(label: &str) -> Option<IpAddr> {
    if label.len() == 32 && label.bytes().all(|digit| digit.is_ascii_hexdigit()) {
        return Some(Ipv6Addr::from_bits(u128::from_str_radix(label, 16).ok()?).into());
    }
    Some(label.replace('-', ".").parse::<Ipv4Addr>().ok()?.into())
}
