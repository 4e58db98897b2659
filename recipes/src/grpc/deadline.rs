//! The deadline of a call, and the `grpc-timeout` header that carries it.

use std::time::Duration;

use http::HeaderValue;
use http::request::Parts;
use tokio::time::Instant;
use tonic::Status;

pub(super) const HEADER: &str = "grpc-timeout";
/// The attachment with the milliseconds that are left for a whole chain of calls. Java's `enable-timeout-countdown` sets it.
pub(super) const COUNTDOWN: &str = "_TO";
/// A timeout has at most eight digits.
const VALUE_MAX: u128 = 99_999_999;
/// The units, with their length in nanoseconds.
const UNITS: [(char, u128); 6] = [
    ('n', 1),
    ('u', 1_000),
    ('m', 1_000_000),
    ('S', 1_000_000_000),
    ('M', 60_000_000_000),
    ('H', 3_600_000_000_000),
];

/// When the [`COUNTDOWN`] of the call that is being served ends, as an extension of a request that its method makes.
#[derive(Debug, Clone, Copy)]
pub(super) struct Countdown(pub Instant);

impl Countdown {
    /// The value of the attachment for an attempt that is sent now.
    pub fn millis_left(head: &Parts) -> Option<String> {
        let Countdown(end) = head.extensions.get()?;
        Some(end.saturating_duration_since(Instant::now()).as_millis().to_string())
    }
}

/// The deadline of a request that starts now. One too distant to represent counts as none.
pub(super) fn of(head: &Parts, default: Option<Duration>) -> Result<Option<Instant>, Status> {
    let invalid = |value| Status::invalid_argument(format!("invalid {HEADER} {value:?}"));
    let own = head.headers.get(HEADER).map(|value| parse(value).ok_or_else(|| invalid(value))).transpose()?;
    let countdown = head.extensions.get().map(|Countdown(end)| *end);
    if countdown.is_some_and(|end| end <= Instant::now()) {
        return Err(Status::deadline_exceeded("deadline exceeded: the caller's countdown has ended"));
    }
    let end = own.or(default).and_then(|timeout| Instant::now().checked_add(timeout));
    Ok(end.into_iter().chain(countdown).min())
}

/// Passes the remaining time to the provider.
pub(super) fn propagate(deadline: Option<Instant>, head: &mut Parts) {
    if let Some(value) = deadline.and_then(|at| format(at.saturating_duration_since(Instant::now()))) {
        head.headers.insert(HEADER, value);
    }
    if let Some(millis) = Countdown::millis_left(head) {
        head.headers.insert("_to", millis.parse().expect("digits are a valid header"));
    }
}

pub(super) fn parse(value: &HeaderValue) -> Option<Duration> {
    let value = value.to_str().ok()?;
    let (digits, unit) = UNITS.iter().find_map(|(name, unit)| Some((value.strip_suffix(*name)?, unit)))?;
    let nanos = digits.parse().ok().filter(|count: &u128| *count <= VALUE_MAX)? * unit;
    Some(Duration::new((nanos / 1_000_000_000) as u64, (nanos % 1_000_000_000) as u32))
}

/// Rounds up, so that the provider's timer does not fire before the caller's. Uses no unit below milliseconds,
/// which Dubbo would round down.
fn format(timeout: Duration) -> Option<HeaderValue> {
    let mut counts = UNITS[2..].iter().map(|(name, unit)| (timeout.as_nanos().div_ceil(*unit), name));
    let (count, name) = counts.find(|(count, _)| *count <= VALUE_MAX)?;
    HeaderValue::try_from(format!("{count}{name}")).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeouts_are_parsed_in_every_unit() {
        let parsed = |text| parse(&HeaderValue::from_static(text));
        for (text, millis) in [("2000000n", 2), ("3000u", 3), ("4m", 4), ("5S", 5_000), ("2M", 120_000)] {
            assert_eq!(parsed(text), Some(Duration::from_millis(millis)), "{text}");
        }
        assert_eq!(parsed("99999999H"), Some(Duration::from_secs(99_999_999 * 3600)));
        for text in ["", "S", "5", "5s", "-5S", "100000000S"] {
            assert_eq!(parsed(text), None, "{text}");
        }
    }

    #[test]
    fn timeouts_are_rounded_up_to_eight_digits() {
        assert_eq!(format(Duration::from_micros(1001)).unwrap(), "2m");
        assert_eq!(format(Duration::from_millis(100_000_001)).unwrap(), "100001S");
        assert_eq!(format(Duration::MAX), None);
    }
}
