//! The nodes of a job queue, which programs in other languages write too.

use zk_recipes::jobs::fuzzing;

use super::{MIB, Target};

/// A record passes through `serde_json::Value`, which takes up to 100 times the size of its text.
pub const RECORD: Target = Target {
    name: "job_record",
    seeds: || RECORDS.map(Vec::from).into(),
    fixed_bytes: 16 * MIB,
    run: fuzzing::record,
};

pub const SCHEDULE: Target = Target {
    name: "job_schedule",
    seeds: || SCHEDULES.map(Vec::from).into(),
    fixed_bytes: 16 * MIB,
    run: fuzzing::schedule,
};

const RECORDS: [&str; 5] = [
    r#"{"state":"running","options":{"max_attempts":3,"timeout_ms":18446744073709551615},"attempts":4294967295,"assignment":{"worker":"a-1","node":"b"}}"#,
    r#"{"state":"pending","options":{"delay_ms":9223372036854775807,"run_at_ms":-1},"error":"é","failures":64,"retry_delay_ms":null}"#,
    r#"{"state":"failed","min_format":4,"rules":{"key":"k","after":["b"],"after_shards":2},"bytes":1,"task_zxid":7}"#,
    r#"[["a",2,1,"failed",3,4,null,["b/"]]]"#,
    r#"{"traceparent":"00-1"}"#,
];

const SCHEDULES: [&str; 6] = [
    "*/5 2,3 */2 JAN-MAR 1-5",
    "0 30 2 L * ? 2027/2",
    "0 0 15W * +FRI#2",
    "@hourly",
    r#"{"cron":"30 2 * * *","time_zone":"Australia/Lord_Howe","missed":"all","handled_ms":1806000000000}"#,
    r#"{"expression":"* * * * * *","shards":2,"final_payload":[1],"handled_ms":-9223372036854775808}"#,
];
