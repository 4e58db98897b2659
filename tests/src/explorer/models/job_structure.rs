//! Invariants of a job queue's nodes, which hold after every transaction.

use std::collections::BTreeSet;

use serde_json::Value;

use super::Env;

/// The first line of a node, which is a job's record.
pub(super) fn json(env: &Env, path: &str) -> Value {
    let data = env.data(path).unwrap_or_default();
    serde_json::from_slice(data.split(|byte| *byte == b'\n').next().unwrap_or_default()).unwrap_or_default()
}

/// The jobs that run under a grant. That of one job always names it.
pub(super) fn granted(env: &Env, root: &str, grant: &str) -> Vec<String> {
    match name(grant).split_once('@') {
        Some(("", _)) => {
            let ids = String::from_utf8_lossy(&env.data(grant).unwrap_or_default()).into_owned();
            let runs = |id: &&str| {
                let record = json(env, &format!("{root}/tasks/{id}"));
                record["state"] == "running" && record["assignment"]["node"] == name(grant)
            };
            ids.lines().filter(runs).map(str::to_owned).collect()
        }
        named => named.map(|(id, _)| id.to_owned()).into_iter().collect(),
    }
}

fn name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or_default()
}

/// No worker has more attempts than slots, counting those that are still stopping. Only jobs without a limit of their own are granted
/// ahead of the slots.
pub(super) fn check_slots(env: &Env, root: &str) -> Result<(), String> {
    for worker in env.children(&format!("{root}/workers")).unwrap_or_default() {
        let mut attempts = Vec::new();
        for grant in env.children(&format!("{root}/assign/{}", name(&worker))).unwrap_or_default() {
            for id in granted(env, root, &grant) {
                let record = json(env, &format!("{root}/tasks/{id}"));
                // The job of a stopping attempt may have been deleted or replaced, so that nothing says whether it was granted ahead.
                let is_known = record["assignment"]["node"] == name(&grant).trim_end_matches(".stopping");
                if !is_known && grant.ends_with(".stopping") {
                    continue;
                } else if record["ahead"] != true {
                    attempts.push(id);
                } else if !record["rules"]["key_rate"].is_null()
                    || !record["rules"]["start_within_ms"].is_null()
                {
                    return Err(format!("{id} was granted ahead: {record}"));
                }
            }
        }
        if json(env, &worker)["slots"].as_u64().is_some_and(|slots| attempts.len() as u64 > slots) {
            return Err(format!("a job was assigned to an occupied slot: {attempts:?}"));
        }
    }
    Ok(())
}

/// Whether the operator has deleted the inbox or a part of the catalog.
fn is_damaged(env: &Env, root: &str) -> bool {
    let dirs = ["changes", "leader-ext/unfinished", "leader-ext/finished"].map(|dir| format!("{root}/{dir}"));
    env.operator_deletions.borrow().iter().any(|path| dirs.iter().any(|dir| path.starts_with(dir)))
}

/// The IDs that the entries of `changes` name.
pub(super) fn announced(env: &Env, root: &str) -> BTreeSet<String> {
    let mut ids = BTreeSet::new();
    for entry in env.children(&format!("{root}/changes")).unwrap_or_default() {
        let notice = json(env, &entry);
        let rows = |field: &str| notice[field].as_array().into_iter().flatten();
        let further =
            rows("jobs").chain(rows("successes").map(|success| &success[0])).filter_map(Value::as_str);
        ids.extend(
            name(&entry).rsplit_once('@').map(|(id, _)| id).into_iter().chain(further).map(str::to_owned),
        );
    }
    ids
}

/// While the catalog is marked as complete, it or the inbox names every job, and every unfinished one as such.
pub(super) fn check_catalog(env: &Env, root: &str) -> Result<(), String> {
    if is_damaged(env, root) || json(env, &format!("{root}/leader-ext/state"))["catalog"].is_null() {
        return Ok(());
    }
    let children = |dir: &str| env.children(&format!("{root}/{dir}")).unwrap_or_default();
    let ids = |page: String| {
        let rows = json(env, &page).as_array().cloned().unwrap_or_default();
        rows.into_iter().filter_map(|row| Some(row[0].as_str()?.to_owned()))
    };
    let unfinished: BTreeSet<_> =
        children("leader-ext/unfinished").into_iter().flat_map(ids).chain(announced(env, root)).collect();
    let finished: BTreeSet<_> =
        children("leader-ext/finished").into_iter().flat_map(|page| ids(format!("{page}/entries"))).collect();
    for task in children("tasks").iter().filter(|task| !unfinished.contains(name(task))) {
        let state = &json(env, task)["state"];
        if state == "pending" || state == "running" || !finished.contains(name(task)) {
            return Err(format!("the catalog has lost {task}, which is {state}"));
        }
    }
    Ok(())
}
