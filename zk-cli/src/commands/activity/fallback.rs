//! What a server without administrative commands reveals through `cons`, `dump` and `wchc`.

use std::time::{Duration, Instant};

use super::members::{Member, PacketCounts};
use super::replies::{Activity, Connection, Load, NamedRow, Session, SessionRow};
use crate::error::Result;

/// Rates need two samples, this far apart.
const SAMPLE_GAP_MIN: Duration = Duration::from_secs(1);
const SAMPLE_GAP_MAX: Duration = Duration::from_secs(60);

/// The connected sessions.
pub async fn sessions(member: &Member) -> Result<Vec<Session>> {
    parse_cons(&member.four_letter("cons").await?)
}

fn parse_cons(text: &str) -> Result<Vec<Session>> {
    if !text.ends_with("\n\n") && text != "\n" {
        return Err("the reply to `cons` is invalid, incomplete or larger than 4 MiB".into());
    }
    Ok(text.lines().filter_map(parse_connection).collect())
}

/// Parses ` /ADDRESS[1](queued=0,recved=1,...,sid=0x1,...)`. Connections without a session have no `sid`.
fn parse_connection(line: &str) -> Option<Session> {
    let (address, fields) = line.trim().strip_suffix(')')?.split_once("](")?;
    let address = address.rsplit_once('[')?.0.rsplit('/').next()?;
    let field = |name| fields.split(',').find_map(|field| field.strip_prefix(name)?.strip_prefix('='));
    let number = |name| field(name)?.parse::<u64>().ok();
    Some(Session {
        session: field("sid")?.to_owned(),
        timeout_ms: number("to"),
        connection: Some(Connection {
            address: address.to_owned(),
            established_ms: field("est").and_then(|ms| ms.parse().ok()),
            received: number("recved")?,
            sent: number("sent")?,
            queued: number("queued")?,
            max_latency_ms: number("maxlat"),
            ..Connection::default()
        }),
        ..Session::default()
    })
}

/// The request rates since the previous call, or during the next second if there was none.
pub async fn activity(member: &Member) -> Result<Activity> {
    let count = |sessions: &[Session]| {
        let connections = sessions.iter().filter_map(|session| session.connection.as_ref());
        let counts = connections.map(|connection| (connection.address.clone(), connection.received));
        PacketCounts(Instant::now(), counts.collect())
    };
    let PacketCounts(since, before) = match member.packets.take() {
        Some(previous) if previous.0.elapsed() < SAMPLE_GAP_MAX => previous,
        _ => count(&sessions(member).await?),
    };
    tokio::time::sleep(SAMPLE_GAP_MIN.saturating_sub(since.elapsed())).await;
    let (sessions, window) = (sessions(member).await?, since.elapsed());
    member.packets.replace(Some(count(&sessions)));

    let mut activity = Activity { window_ms: Some(window.as_millis() as u64), ..Activity::default() };
    for Session { session, connection, .. } in sessions {
        let Some(Connection { address, received, .. }) = connection else { continue };
        // The counter starts again with a new connection, and after `crst`.
        let packets =
            before.get(&address).and_then(|before| received.checked_sub(*before)).unwrap_or(received);
        let load = Load { requests: Some(packets as f64 / window.as_secs_f64()), ..Load::default() };
        let host = address.rsplit_once(':').map_or("", |(host, _)| host.trim_matches(['[', ']']));
        activity.connections += 1;
        activity.total.add(&load);
        activity.hosts.push(NamedRow { name: host.to_owned(), load });
        activity.sessions.push(SessionRow {
            session,
            address,
            connected: true,
            load,
            ..SessionRow::default()
        });
    }
    Ok(activity)
}

/// The ephemeral nodes of a session, if the server allows `dump`.
pub async fn ephemerals(member: &Member, session: &str) -> Option<Vec<String>> {
    let dump = member.four_letter("dump").await.ok()?;
    let section = dump.split_once("ephemeral nodes dump:")?.1.split_once("\nConnections dump:")?.0;
    Some(paths_under(section, &format!("{session}:")))
}

/// The paths on which a session has data watches, if the server allows `wchc`.
pub async fn watches(member: &Member, session: &str) -> Option<Vec<String>> {
    let text = member.four_letter("wchc").await.ok()?;
    (text.ends_with("\n\n") || text == "\n").then(|| paths_under(&text, session))
}

fn paths_under(text: &str, heading: &str) -> Vec<String> {
    let lines = text.lines().skip_while(|line| *line != heading).skip(1);
    let mut paths: Vec<_> = lines.map_while(|line| line.strip_prefix('\t')).map(str::to_owned).collect();
    paths.sort();
    paths
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cons_is_parsed_and_a_truncated_reply_is_rejected() {
        let text = " /127.0.0.1:4000[0](queued=0,recved=1,sent=0)\n \
                    /[0:0:0:0:0:0:0:1]:4001[1](queued=2,recved=7,sent=5,sid=0x1a,lop=GETD,est=9,to=4000,maxlat=3)\n\n";
        let [Session { session, connection: Some(connection), .. }] = &parse_cons(text).unwrap()[..] else {
            panic!("expected one connected session");
        };
        assert_eq!((&**session, &*connection.address), ("0x1a", "[0:0:0:0:0:0:0:1]:4001"));
        assert_eq!((connection.queued, connection.received, connection.sent), (2, 7, 5));
        assert!(parse_cons(&text[..text.len() - 1]).is_err());
    }
}
