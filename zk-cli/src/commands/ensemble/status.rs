//! `zk status`: the role, lag and health of every member. The console uses the same report.

use std::collections::HashSet;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use futures::future::{join_all, select_ok};
use serde::Serialize;
use serde_json::json;
use zk_client::rustls::ClientConfig;
use zk_client::{Client, Host};

use crate::connect::identity::is_foreign;
use crate::connect::{Common, block_on, parse_nonzero_timeout};
use crate::ensemble::config::{Membership, hosts, is_wildcard};
use crate::ensemble::disks::DiskProblem;
use crate::ensemble::probe::{Report, probe};
use crate::error::{Error, Exit, Result};
use crate::output::{escape, print_json, print_line, table};
use crate::source::POLL_INTERVAL;

const FILLING_DISK: &str = "docs/operating/incidents.md#the-disk-is-filling";

#[derive(Args)]
pub struct StatusCommand {
    /// How long a member may take to reply, to open a session, and to catch up with the leader. At most --connect-timeout.
    #[arg(long, value_name = "TIME", default_value = "2s", value_parser = parse_nonzero_timeout)]
    probe_timeout: Duration,
    #[command(flatten)]
    args: StatusArgs,
}

#[derive(Args, Clone)]
pub struct StatusArgs {
    /// Query only the servers in --connect, for when the ensemble's own addresses are not reachable from here.
    #[arg(long)]
    pub no_discover: bool,
    /// A member that trails the leader by more transactions than this is unhealthy, even if it catches up in time.
    #[arg(long, value_name = "COUNT", default_value_t = 10_000)]
    max_lag: u64,
    #[command(flatten)]
    pub common: Common,
}

#[derive(Serialize)]
pub struct Status {
    health: Health,
    problems: Vec<String>,
    /// What does not affect the health.
    warnings: Vec<String>,
    members: Vec<MemberStatus>,
}

impl Status {
    /// Whether a disk is full, and no majority of the voters can log.
    fn full_disks_block_writes(&self) -> bool {
        let voters = || self.members.iter().filter(|member| member.is_voter).map(|member| &member.report);
        let able = voters().filter(|report| report.is_serving() && !report.disk_is_full).count();
        voters().any(|report| report.disk_is_full) && 2 * able <= voters().count()
    }

    fn add_unknown_membership(&mut self, reason: &str) {
        self.health = Health::Degraded;
        self.problems.push(format!("cannot read the membership: {reason}"));
    }

    /// Adds a server in the connect string that reports possible data loss, unless it is listed as a member.
    fn add_survivor(&mut self, survivor: MemberStatus) {
        if self.members.iter().any(|member| member.address == survivor.address) {
            return;
        }
        self.problems.extend(survivor.report.stays_out.map(|absence| absence.advise(&survivor.address)));
        self.members.push(survivor);
        if self.health == Health::Healthy {
            self.health = Health::Degraded;
        }
    }

    /// Adds a server in the connect string that is not known to belong to the ensemble of `source`.
    fn add_suspect(&mut self, source: &Host, Suspect { host, report, error }: Suspect) {
        let address = host.to_string();
        let listed = self.members.iter_mut().find(|member| member.address == address);
        self.problems.push(match error {
            None => format!(
                "{host} and {source} belong to different ensembles; check their server lines, and --connect"
            ),
            // A member is judged by its own reply.
            Some(_) if listed.is_some() => return,
            Some(error) => format!("cannot check that {host} belongs to the ensemble of {source}: {error}"),
        });
        match listed {
            Some(member) => (member.healthy, member.lag) = (false, None),
            None => self.members.push(MemberStatus {
                id: None,
                address,
                healthy: false,
                lag: None,
                is_voter: false,
                report,
            }),
        }
        if self.health == Health::Healthy {
            self.health = Health::Degraded;
        }
    }
}

/// A server that belongs to another ensemble, or for which that check failed with `error`.
struct Suspect {
    host: Host,
    report: Report,
    error: Option<Error>,
}

#[derive(Clone, Copy, PartialEq, Serialize)]
#[serde(rename_all = "lowercase")]
enum Health {
    Healthy,
    Degraded,
    Unavailable,
}

#[derive(Serialize)]
struct MemberStatus {
    id: Option<u64>,
    address: String,
    healthy: bool,
    lag: Option<u64>,
    #[serde(skip)]
    is_voter: bool,
    #[serde(flatten)]
    report: Report,
}

pub fn run(StatusCommand { probe_timeout, args }: &StatusCommand) -> Result<ExitCode> {
    // Rejects an invalid connect string or credentials file.
    drop(args.common.builder()?);
    let status = block_on(Box::pin(args.survey(args.common.connect_timeout.min(*probe_timeout))))?;
    let is_any_running = status.members.iter().any(|member| member.report.error.is_none());
    let refuses_growth = status.members.iter().any(|member| member.report.refuses_growth.is_some());
    let (verdict, exit) = match status.health {
        // A script that restarts one member at a time must be able to give them more memory.
        Health::Healthy if status.members.iter().any(|member| member.report.tree_exceeds_memory) => {
            ("Clients are served, but a member has too little memory.", ExitCode::SUCCESS)
        }
        Health::Healthy if refuses_growth => {
            ("Clients are served, but growth is refused.", ExitCode::SUCCESS)
        }
        Health::Healthy => ("The ensemble is healthy.", ExitCode::SUCCESS),
        Health::Degraded if status.full_disks_block_writes() => {
            ("The ensemble is degraded: too few of these servers can log writes.", Exit::Unhealthy.into())
        }
        Health::Degraded => ("The ensemble is degraded.", Exit::Unhealthy.into()),
        Health::Unavailable if !is_any_running => {
            ("No server replied, so the state of the ensemble is unknown.", Exit::Unavailable.into())
        }
        Health::Unavailable => ("None of these servers can serve clients.", Exit::Unavailable.into()),
    };
    if args.common.json {
        print_json(&json!(status))?;
    } else {
        let header = ["ID", "ADDRESS", "ROLE", "HEALTH", "ZXID", "LAG", "NODES", "CONNECTIONS", "VERSION"];
        print_line(&format!("{}\n\n{verdict}", table(header, status.members.iter().map(row))))?;
        for problem in status.problems.iter().chain(&status.warnings) {
            print_line(&format!("  {}", escape(problem)))?;
        }
    }
    Ok(exit)
}

fn row(MemberStatus { id, address, healthy, lag, report, .. }: &MemberStatus) -> [String; 9] {
    let cell = |value: Option<u64>| value.map_or("-".into(), |value| value.to_string());
    let health = if *healthy { "ok" } else { "unhealthy" }.into();
    let zxid = report.zxid.clone().unwrap_or("-".into());
    [
        cell(*id),
        address.clone(),
        report.role.clone(),
        health,
        zxid,
        cell(*lag),
        cell(report.nodes),
        cell(report.connections),
        report.product().unwrap_or("-".into()),
    ]
}

impl StatusArgs {
    /// Probes the given servers and, at the same time, discovers and probes all members. A stalled server therefore
    /// costs `timeout` once.
    async fn survey(&self, timeout: Duration) -> Result<Status> {
        let unknown = Membership::default();
        let (given, discovered) =
            tokio::join!(self.collect(&unknown, timeout), self.collect_discovered(timeout));
        let mut status = given?;
        match discovered {
            Ok(Some(mut discovered)) => {
                let survivors = status.members.into_iter().filter(|given| given.report.may_have_only_copy());
                survivors.for_each(|survivor| discovered.add_survivor(survivor));
                return Ok(discovered);
            }
            _ if status.health == Health::Unavailable => {
                if status.members.iter().all(|member| member.report.error.is_some()) {
                    status.problems.push(self.common.address_hint());
                }
                status.problems.push(
                    "if there are other members, they may be serving; list every member in --connect"
                        .to_owned(),
                );
            }
            Ok(None) => status.add_unknown_membership("no server was serving a moment ago"),
            Err(error) if error.exit == Exit::Unavailable => {
                status.add_unknown_membership(&format!("no session within {timeout:?} (--probe-timeout)"));
                // Nobody else can have delayed the session.
                if let [only] = &mut status.members[..] {
                    only.healthy &= only.report.role != "standalone";
                }
                if !status.members.iter().any(|member| member.report.is_leader()) {
                    status.health = Health::Unavailable;
                    status
                        .problems
                        .push("opening a session needs the leader, which may have stalled".to_owned());
                }
            }
            Err(error) => status.add_unknown_membership(&error.to_string()),
        }
        Ok(status)
    }

    /// Reads the membership from the first server that is serving, and probes the members. `None` without such a server.
    async fn collect_discovered(&self, timeout: Duration) -> Result<Option<Status>> {
        let tls = &self.common.security.tls.tls().map(|tls| tls.to_rustls()).transpose()?;
        let serving = hosts(&self.common.connect).into_iter().map(|host| {
            Box::pin(async move {
                probe(&host, tls.clone(), timeout).await.is_serving().then_some(host).ok_or(())
            })
        });
        let Ok((host, _)) = select_ok(serving).await else { return Ok(None) };
        let common = Common { connect: host.to_string(), ..self.common.clone() };
        let deadline = tokio::time::Instant::now() + timeout;
        let zk = common.open_within(timeout).await?;
        let read = async {
            zk.sync("/").await?;
            zk.config().await
        };
        let membership = match tokio::time::timeout_at(deadline, read).await {
            Ok(Ok((config, _))) => Membership::parse(&config),
            // Servers before 3.5 have no such node.
            Ok(Err(error)) if error.is_no_node() => Membership::default(),
            Ok(Err(error)) => return Err(error.into()),
            Err(_) => return Err(Error::new(Exit::Unavailable, "timed out")),
        };
        let compare = async {
            let suspects = self.find_suspects(&zk, &host, timeout).await;
            let _ = tokio::time::timeout(timeout, zk.close()).await;
            suspects
        };
        let (status, suspects) = tokio::join!(self.collect(&membership, timeout), Box::pin(compare));
        let mut status = status?;
        suspects?.into_iter().for_each(|suspect| status.add_suspect(&host, suspect));
        Ok(Some(status))
    }

    /// Compares the other given servers that are serving with `source`, on which `zk` is a session.
    async fn find_suspects(&self, zk: &Client, source: &Host, timeout: Duration) -> Result<Vec<Suspect>> {
        let tls = self.common.security.tls.tls().map(|tls| tls.to_rustls()).transpose()?;
        let others: Vec<_> = hosts(&self.common.connect).into_iter().filter(|host| host != source).collect();
        let reports = join_all(others.iter().map(|host| probe(host, tls.clone(), timeout))).await;
        let mut suspects = Vec::new();
        // One at a time, because each comparison changes the zxid.
        for (host, report) in others.into_iter().zip(reports).filter(|(_, report)| report.is_serving()) {
            match is_foreign(zk, &host, &self.common, timeout).await {
                Ok(false) => {}
                verdict => suspects.push(Suspect { host, report, error: verdict.err() }),
            }
        }
        Ok(suspects)
    }

    /// Probes all members concurrently.
    pub async fn collect(&self, config: &Membership, timeout: Duration) -> Result<Status> {
        let tls = self.common.security.tls.tls().map(|tls| tls.to_rustls()).transpose()?;
        let given = hosts(&self.common.connect);
        let discovered = discover(config, &given, tls.is_some()).filter(|_| !self.no_discover);
        let targets = discovered.unwrap_or_else(|| given.into_iter().map(|host| (None, host)).collect());
        let reports = join_all(targets.iter().map(|(_, host)| probe(host, tls.clone(), timeout))).await;

        let mut problems = Vec::new();
        let leaders = || reports.iter().filter(|report| report.is_leader());
        if leaders().count() > 1 {
            problems.push("more than one server is leader or standalone".to_owned());
        }
        if targets.len() < config.members.len() {
            let (known, all) = (targets.len(), config.members.len());
            problems
                .push(format!("only {known} of {all} members were checked; list all of them in --connect"));
        }
        let leader_zxid = leaders().filter_map(Report::last_zxid).max();
        let disks: Vec<_> = reports.iter().map(|report| DiskProblem::of(report, reports.iter())).collect();
        let followers = targets.iter().zip(&reports);
        let are_stuck =
            join_all(followers.map(|((_, host), report)| is_stuck(host, report, leader_zxid, &tls, timeout)))
                .await;
        let (mut members, mut warnings) = (Vec::new(), Vec::new());
        for ((((id, host), report), disk), is_stuck) in
            targets.into_iter().zip(reports).zip(disks).zip(are_stuck)
        {
            let lag = leader_zxid.zip(report.last_zxid()).map(|(leader, member)| lag(leader, member));
            let mut problem = report.problem(&host).or_else(|| {
                lag.filter(|&lag| is_stuck || lag > self.max_lag)
                    .map(|lag| format!("{host} lags by {lag} transactions"))
            });
            let name = id.map_or(host.to_string(), |id| format!("server {id} ({host})"));
            warnings.extend(report.refuses_growth.as_deref().map(|lacking| {
                let (why, manual) = match lacking {
                    "disk" if report.role == "standalone" => ("disk space is low", FILLING_DISK),
                    "disk" => ("disk space is low there or on too many followers", FILLING_DISK),
                    _ => (
                        "the tree is at its limit or memory is short",
                        "docs/operating/incidents.md#writes-are-refused",
                    ),
                };
                format!("{name} refuses growth, because {why}; see {manual}")
            }));
            warnings.extend(report.oversized_tree(&name).map(|(text, step)| format!("{text}: {step}")));
            warnings.extend(report.low_disk.map(|disk| disk.describe(&name)));
            if let Some(disk) = disk.filter(|_| report.stays_out.is_none()) {
                let text = disk.describe(&name);
                match disk.repair() {
                    Some(step) if report.is_serving() => problem = Some(format!("{text}; {step}")),
                    Some(step) => problem = Some(format!("{text}; it is not part of a quorum; {step}")),
                    None => warnings.push(text),
                }
            }
            let listed = config.members.iter().find(|member| Some(member.id) == id);
            members.push(MemberStatus {
                id,
                address: host.to_string(),
                healthy: problem.is_none(),
                lag,
                is_voter: listed.map_or(report.role != "observer", |member| member.voter),
                report,
            });
            problems.extend(problem);
        }
        let health = match members.iter().any(|member| member.report.is_serving()) {
            true if problems.is_empty() => Health::Healthy,
            true => Health::Degraded,
            false => Health::Unavailable,
        };
        Ok(Status { health, problems, warnings, members })
    }
}

/// Whether a member that was behind the leader's zxid in its `report` is still behind it after `timeout`.
async fn is_stuck(
    host: &Host,
    report: &Report,
    leader_zxid: Option<u64>,
    tls: &Option<Arc<ClientConfig>>,
    timeout: Duration,
) -> bool {
    let lags = |report: &Report| {
        leader_zxid.is_some_and(|leader| report.last_zxid().is_none_or(|member| lag(leader, member) > 0))
    };
    let catch_up = async {
        while lags(&probe(host, tls.clone(), timeout).await) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    report.is_serving() && lags(report) && tokio::time::timeout(timeout, catch_up).await.is_err()
}

/// Like [`listed_addresses`], for a membership that one of the `given` servers has reported. A member may list itself
/// under a wildcard address, which then stands for the one given server on that port that is not listed otherwise.
pub fn discover(config: &Membership, given: &[Host], tls: bool) -> Option<Vec<(Option<u64>, Host)>> {
    let listed = listed_addresses(config, given, tls)?;
    let resolve = |(id, host): &(Option<u64>, Host)| {
        let is_unlisted = |other: &&Host| listed.iter().all(|(_, listed)| listed != *other);
        let mut candidates = given
            .iter()
            .filter(|other| is_wildcard(&host.name) && other.port == host.port)
            .filter(is_unlisted);
        let first = candidates.next().unwrap_or(host);
        candidates.all(|other| other == first).then(|| (*id, first.clone()))
    };
    listed.iter().map(resolve).collect()
}

/// The client address of every member, if all can be determined. The configuration may have no ports for this kind
/// of connection; members on distinct hosts are then assumed to use the port of the connect string.
pub fn listed_addresses(config: &Membership, given: &[Host], tls: bool) -> Option<Vec<(Option<u64>, Host)>> {
    let port = given.first().map(|host| host.port).filter(|&port| given.iter().all(|host| host.port == port));
    let mut seen = HashSet::new();
    let targets = config.members.iter().map(|member| {
        let host = member.client_address(tls).or_else(|| Some(Host::new(member.host()?, port?)))?;
        seen.insert(host.clone()).then_some((Some(member.id), host))
    });
    targets.collect::<Option<Vec<_>>>().filter(|targets| !targets.is_empty())
}

/// Transactions of the leader's epoch that a member has not applied.
pub fn lag(leader: u64, member: u64) -> u64 {
    leader.saturating_sub(member.max(leader >> 32 << 32))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lag_does_not_count_the_jump_between_epochs() {
        assert_eq!([lag(0x2_0000_0003, 0x1_0000_0009), lag(9, 4), lag(4, 9)], [3, 5, 0]);
    }

    #[test]
    fn members_are_discovered_only_where_unambiguous() {
        let found = |config: &str, connect, tls| {
            let targets = discover(&Membership::parse(config.as_bytes()), &hosts(connect), tls)?;
            Some(targets.iter().map(|(_, host)| host.to_string()).collect::<Vec<_>>().join(" "))
        };
        let dynamic = "server.1=a:1:2;0.0.0.0:3\nserver.2=[fd00::4]:1:2:observer;[::]:4";
        assert_eq!(found(dynamic, "a/app", false).unwrap(), "a:3 [fd00::4]:4");
        assert_eq!(found(dynamic, "tcp+tls://a:9", true).unwrap(), "a:9 [fd00::4]:9");
        let secure = "server.1=a:1:2;3;5\nserver.2=b:1:2;;6";
        assert_eq!(found(secure, "a:9", true).unwrap(), "a:5 b:6");
        assert_eq!(found(secure, "zk://a:9; b:9/app", false).unwrap(), "a:3 b:9");
        assert_eq!(found("server.1=a:1:2\nserver.2=b:1:2", "a", false).unwrap(), "a:2181 b:2181");
        assert_eq!(found("server.1=a:1:2\nserver.2=a:3:4", "a", false), None);
        let own_view = "server.1=0.0.0.0:1:2;3\nserver.2=b:1:2;3";
        assert_eq!(found(own_view, "a:3", false).unwrap(), "a:3 b:3");
        assert_eq!(found(own_view, "b:3,a:3", false).unwrap(), "a:3 b:3");
        assert_eq!(found(own_view, "a:3,alias-of-b:3", false), None);
    }
}
