//! Ensembles in which too few voters have disk space for a quorum.

use zk_proto::ErrorCode;
use zk_test_support::wait_until;
use zk_test_support::wire::{Session, Wire};

use super::aside_tests::{leave_free, start, volume};
use super::{Ensemble, EnsembleBuilder};
use crate::disk::storage::sim::SimDisk;

/// Less than the reserve, and more than a follower needs to stay.
const LOW_BYTES: u64 = 24 << 20;

/// An ensemble, and its members' volumes.
fn on_volumes() -> (Ensemble, [SimDisk; 3]) {
    start_on_volumes(Ensemble::builder().setting("diskMarginBytes", "33554432"), [1 << 40; 3])
}

fn start_on_volumes(builder: EnsembleBuilder, sizes: [u64; 3]) -> (Ensemble, [SimDisk; 3]) {
    let (mut ensemble, volumes) = (start(builder), sizes.map(volume));
    (0..3).for_each(|index| ensemble.kill(index));
    for (index, volume) in volumes.iter().enumerate() {
        ensemble.use_volume(index, volume);
        ensemble.restart(index).unwrap();
    }
    wait_until("all serve", || ensemble.all_serve());
    (ensemble, volumes)
}

/// Waits until the leader is short of space. Returns how many writes of 10 KB it then accepts, of 150.
fn accepted_when_short(ensemble: &Ensemble) -> usize {
    let leader = ensemble.server(ensemble.leader().unwrap()).unwrap();
    let mut session = Session::open(leader.local_addr());
    wait_until("the leader is short", || {
        // A member measures its disk when it writes.
        session.set("/", b"", -1).ok();
        Wire::four_letter_word(leader.local_addr(), "srvr").contains("Refuses growth: disk")
    });
    let errors: Vec<_> = (0..150).map(|_| session.set("/", &[7; 10_000], -1).err).collect();
    let accepted = errors.iter().take_while(|error| **error == ErrorCode::OK).count();
    assert!(errors[accepted..].iter().all(|error| *error == ErrorCode::SYSTEM_ERROR), "{errors:?}");
    accepted
}

#[test]
fn a_shortage_of_the_followers_admits_one_mebibyte_of_large_writes() {
    let (ensemble, volumes) = on_volumes();
    let leader = ensemble.leader().unwrap();
    (0..3).filter(|index| *index != leader).for_each(|index| leave_free(&volumes[index], LOW_BYTES));
    assert_eq!(accepted_when_short(&ensemble), 104);
}

#[test]
fn a_restart_on_a_low_disk_admits_no_large_writes() {
    let (mut ensemble, volumes) = on_volumes();
    (0..3).for_each(|index| ensemble.kill(index));
    for (index, volume) in volumes.iter().enumerate().take(2) {
        leave_free(volume, LOW_BYTES);
        ensemble.restart(index).unwrap();
    }
    wait_until("one leads", || ensemble.leader().is_some());
    assert_eq!(accepted_when_short(&ensemble), 0);
}
