//! The accident matrix for ensemble members: each file of a member suffers each accident, and the member then starts
//! beside one stale peer. The two must serve all acknowledged data or nothing, and `zk verify` must predict which.

use zk_tests::accident::Kind;
use zk_tests::sim::script::stage;
use zk_tests::sim::{Swarm, Tracing, Violation, World, run_script};

use crate::scenarios::{assert_nodes, play};

const STALE: usize = 1;
const VICTIM: usize = 2;
const INTACT: usize = 3;

const PATHS: [&str; 8] = ["/a", "/b", "/c", "/d", "/e", "/f", "/g", "/h"];

type Setup = fn(&mut World) -> Result<(), Violation>;

fn create_all(world: &mut World, server: usize, paths: &[&str]) -> Result<(), Violation> {
    paths.iter().try_for_each(|path| world.create_over(server, path).map(drop))?;
    world.wait_ms(200)
}

/// The victim has logs of two epochs. The stale peer lacks the end of the second.
fn stale_in_the_newest_log(world: &mut World) -> Result<(), Violation> {
    world.start_servers(&[1, 2, 3])?;
    create_all(world, VICTIM, &PATHS[..4])?;
    world.kill(&[1, 2, 3]);
    world.start_servers(&[1, 2, 3])?;
    create_all(world, VICTIM, &PATHS[4..6])?;
    world.kill(&[STALE]);
    world.copy_files(VICTIM);
    create_all(world, VICTIM, &PATHS[6..])?;
    world.kill(&[VICTIM, INTACT]);
    Ok(())
}

/// The victim has only a leader's snapshot, and a newer epoch than the stale peer. It would win an election even
/// with no data at all.
fn stale_by_an_epoch(world: &mut World) -> Result<(), Violation> {
    world.start_servers(&[STALE, INTACT])?;
    create_all(world, INTACT, &PATHS)?;
    world.start_servers(&[VICTIM])?;
    world.kill(&[1, 2, 3]);
    world.start_servers(&[VICTIM, INTACT])?;
    world.kill(&[VICTIM, INTACT]);
    Ok(())
}

/// Starts the victim beside the stale peer, and later the third member. Returns whether the victim voted.
fn start_beside_stale_peer(world: &mut World) -> Result<bool, Violation> {
    let verified = world.verify_files(VICTIM);
    world.power_on(&[VICTIM, STALE])?;
    let votes = world.votes(VICTIM);
    assert_eq!(verified.is_ok(), votes, "zk verify disagrees with the server: {verified:?}");
    if votes {
        world.start_servers(&[VICTIM, STALE])?;
    } else {
        // A restart must not forget the loss.
        world.kill(&[VICTIM]);
        world.power_on(&[VICTIM])?;
        world.wait_ms(1500)?;
    }
    let serving: Vec<usize> = [VICTIM, STALE].into_iter().filter(|&server| world.serves(server)).collect();
    assert_nodes(world, &serving, &PATHS, &[]);
    world.start_servers(&[1, 2, 3])?;
    world.wait_until_equal()?;
    assert_nodes(world, &[1, 2, 3], &PATHS, &[]);
    world.kill(&[VICTIM]);
    world.verify_files(VICTIM).map_err(Violation)?;
    Ok(votes)
}

/// Runs every cell, and returns its file, its accident, and whether the victim voted.
fn run_matrix(swarm: &Swarm, setup: Setup) -> Vec<(String, Kind, bool)> {
    let mut cells = Vec::new();
    play(swarm.clone(), |world| {
        setup(world)?;
        for name in world.files(VICTIM) {
            cells.extend((0..world.accidents(VICTIM, &name).len()).map(|index| (name.clone(), index)));
        }
        Ok(())
    });
    let run_cell = |(name, index): (String, usize)| {
        let (mut cell, mut outcome) = (String::new(), None);
        let report = run_script(swarm.clone(), Tracing::Off, |world| {
            setup(world)?;
            let accident = world.accidents(VICTIM, &name).swap_remove(index);
            cell = format!("{name}: {accident}");
            world.cause_accident(VICTIM, &name, &accident);
            outcome = Some((accident.kind, start_beside_stale_peer(world)?));
            Ok(())
        });
        assert_eq!(report.violation, None, "{cell}");
        let (kind, voted) = outcome.unwrap();
        // These files are evidence, not data, so no accident to them alone may cost a vote.
        assert!(voted || !name.starts_with(".zk-"), "false alarm: {cell}");
        (name, kind, voted)
    };
    cells.into_iter().map(run_cell).collect()
}

fn assert_newest_log_is_needed(cells: &[(String, Kind, bool)]) {
    let newest = cells.iter().map(|(name, ..)| name).filter(|name| name.starts_with("log.")).max().unwrap();
    for kind in [Kind::Missing, Kind::Empty, Kind::CutAtRecord, Kind::CutInsideRecord, Kind::ZeroedBlock] {
        assert!(cells.contains(&(newest.clone(), kind, false)), "{newest}: {kind:?}: {cells:?}");
    }
}

#[test]
fn a_member_with_logs_of_two_epochs_serves_everything_or_does_not_vote() {
    let cells = run_matrix(&stage(3, 0), stale_in_the_newest_log);
    assert_newest_log_is_needed(&cells);
    for kind in [Kind::OlderCopy, Kind::ForeignCopy] {
        assert!(cells.contains(&("log.200000001".into(), kind, false)), "{kind:?}: {cells:?}");
    }
}

#[test]
fn a_member_with_several_snapshots_serves_everything_or_does_not_vote() {
    let cells = run_matrix(&Swarm { snap_count: 8, ..stage(3, 0) }, stale_in_the_newest_log);
    assert!(cells.iter().any(|(name, _, voted)| name.starts_with("snapshot.2") && *voted), "{cells:?}");
}

#[test]
fn a_member_with_only_a_leaders_snapshot_serves_everything_or_does_not_vote() {
    let cells = run_matrix(&stage(3, 0), stale_by_an_epoch);
    assert!(cells.iter().all(|(name, ..)| !name.starts_with("log.")), "{cells:?}");
    let lost_snapshot =
        cells.iter().find(|(name, kind, _)| name.starts_with("snapshot.") && *kind == Kind::Missing);
    assert!(matches!(lost_snapshot, Some((.., false))), "{cells:?}");
}
