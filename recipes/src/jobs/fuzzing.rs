//! The private parsers, for the fuzz targets of this repository. Not part of the API.

use zk_client::Stat;

use super::format::activity::StoredActivity;
use super::format::catalog::{Entry, Summary, decode_entries, encode_entries};
use super::format::context;
use super::format::json::from_json;
use super::format::notice::Notice;
use super::format::rate::KeyWindow;
use super::format::record::{Job, JobKind, Record};
use super::format::schedule::ScheduleRecord;
use super::{MissedPolicy, Schedule};

/// An hour before summer time begins in Europe.
const NOW_MS: i64 = 1_806_192_000_000;

/// Reads the data as a job's record, its context and a page of the catalog. Whatever a record turns into must be readable.
pub fn record(input: &[u8]) {
    drop(context::decode(input));
    KeyWindow::decode(input, NOW_MS).end_ms();
    from_json::<StoredActivity>(input).unwrap_or_default().activity.minute(NOW_MS, NOW_MS);
    if let Ok(Notice { report: Some(report), .. }) = Notice::decode(&input.to_vec().into()) {
        Record::decode(&report.ending(&Record::default()).encode()).expect("the record after a report");
    }
    let entries = decode_entries(input);
    assert_eq!(decode_entries(&encode_entries(&entries)), entries);
    assert_eq!(Summary::of(&entries).jobs(), entries.len() as u64);
    let converted =
        || super::store::conversion::decode(input, NOW_MS).ok().map(|(record, _)| record.in_current_format());
    let Some(record) = Record::decode(input).ok().or_else(converted) else { return };
    let transitions = [
        Record::clone,
        Record::succeeded,
        Record::cancelled,
        Record::retried,
        Record::timed_out,
        Record::interrupted,
        Record::released,
        Record::due_now,
        Record::missed_deadline,
        Record::declined_by_all,
    ];
    for transition in transitions {
        let next = transition(&record);
        let decoded = Record::decode(&next.encode()).expect("a record that the library has written");
        assert!(decoded.encode() == next.encode(), "{next:?} became {decoded:?}");
        let job =
            Job::new("a", next, Stat { ctime: NOW_MS, mtime: NOW_MS, ..Stat::default() }, JobKind::Regular);
        drop((job.due_ms(), job.start_by_ms(), job.record.attempt_history(), Entry::of(&job, NOW_MS)));
    }
}

/// Reads a stored schedule or a cron expression, and checks that its occurrences advance.
pub fn schedule(input: &[u8]) {
    let from_cron = || {
        let schedule = Schedule::cron(str::from_utf8(input).ok()?).ok()?.time_zone("Europe/Berlin").ok()?;
        Some(ScheduleRecord::new(&schedule, Default::default(), None))
    };
    let Some(record) = from_json::<ScheduleRecord>(input).ok().or_else(from_cron) else { return };
    let handled_ms = record.handled_ms.unwrap_or(NOW_MS);
    if let Ok(timetable) = record.schedule.timetable() {
        let now_ms = NOW_MS + 7_200_000;
        let due = timetable.due(MissedPolicy::Skip, handled_ms, now_ms);
        assert!(due.is_none_or(|due| handled_ms < due.time_ms && due.time_ms <= now_ms), "{due:?}");
    }
    let times = [vec![handled_ms], ScheduleRecord::status("a", Ok((record, NOW_MS))).upcoming_ms].concat();
    assert!(times.is_sorted_by(|earlier, later| earlier < later), "{times:?}");
}
