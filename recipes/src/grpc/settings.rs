//! The call settings in Dubbo's URLs, which apply unless the channel has its own.

use std::time::Duration;

use super::java::Argument;
use crate::discovery::balance::{
    Call, ConsistentHash, LeastActive, LoadBalance, Random, RoundRobin, ShortestResponse,
};
use crate::dubbo::{Directory, Url};

/// The most `retries` that a URL can set.
const MAX_RETRIES: u32 = 10;

/// The limit of each attempt. dubbo-go writes a unit.
pub(super) fn timeout(directory: &Directory, provider: &Url, method: &str) -> Option<Duration> {
    let text = directory.setting(Some(provider), method, "timeout")?;
    let with_unit = || text.parse::<jiff::SignedDuration>().ok()?.try_into().ok();
    text.parse().ok().map(Duration::from_millis).or_else(with_unit).filter(|timeout| !timeout.is_zero())
}

pub(super) fn retries(directory: &Directory, provider: &Url, method: &str) -> Option<u32> {
    if directory.setting(Some(provider), "", "cluster").is_some_and(|cluster| cluster == "failfast") {
        return Some(0);
    }
    let retries: i64 = directory.setting(Some(provider), method, "retries")?.parse().ok()?;
    Some(retries.clamp(0, MAX_RETRIES.into()) as u32)
}

/// The arguments that `hash.arguments` selects, joined as in Java.
pub(super) fn hash_key(directory: &Directory, method: &str, arguments: &[Argument]) -> Option<String> {
    let indexes = directory.setting(None, method, "hash.arguments");
    let selected = indexes
        .as_deref()
        .unwrap_or("0")
        .split(',')
        .filter_map(|index| arguments.get(index.trim().parse::<usize>().ok()?));
    Argument::hash_key(selected)
}

/// The balancers that `loadbalance` can name.
#[derive(Default)]
pub(super) struct Balancers {
    pub own: Option<Box<dyn LoadBalance>>,
    random: Random,
    round_robin: RoundRobin,
    least_active: LeastActive,
    shortest_response: ShortestResponse,
    consistent_hash: ConsistentHash,
}

impl Balancers {
    pub fn of(&self, directory: &Directory, call: &Call<'_>) -> &dyn LoadBalance {
        if let Some(own) = &self.own {
            return &**own;
        }
        match directory.setting(None, call.method, "loadbalance").as_deref() {
            Some("roundrobin") => &self.round_robin,
            Some("leastactive") => &self.least_active,
            Some("shortestresponse") => &self.shortest_response,
            // Calls without a key would all go to one provider.
            Some("consistenthash" | "consistenthashing") if call.key.is_some() => &self.consistent_hash,
            _ => &self.random,
        }
    }
}
