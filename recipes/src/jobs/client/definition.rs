//! Writes and removes the nodes of a schedule.

use std::time::Duration;

use zk_client::{Mode, Multi, Stat};

use crate::internal::retry::is_conflict;
use crate::jobs::Schedule;
use crate::jobs::error::{JobError, Result};
use crate::jobs::format::json::{from_json, to_json};
use crate::jobs::format::schedule::ScheduleRecord;
use crate::jobs::store::schedules::read_input;
use crate::jobs::store::{
    CONTEXT, INBOX, JobInput, PAYLOAD, SCHEDULES, SERVICES, Store, TASKS, or_default, retrying,
};

/// A valid schedule, as an application states it.
#[derive(Debug)]
pub(crate) struct Declaration {
    pub(super) name: String,
    pub(super) schedule: Schedule,
    /// What is stored if the schedule is new.
    pub(super) record: ScheduleRecord,
    pub(super) input: JobInput,
}

/// The service that changes a schedule. The change fails with `Lost` unless the service's node still has this version.
#[derive(Clone, Copy)]
pub(super) struct Owner<'a> {
    pub service: &'a str,
    pub version: i32,
    /// Another running service that declares the schedule.
    pub rival: Option<Rival<'a>>,
}

#[derive(Clone, Copy)]
pub(super) struct Rival<'a> {
    pub service: &'a str,
    pub is_newer: bool,
}

/// Starts a transaction that notifies the master.
fn begin<'a>(store: &'a Store, owner: Option<Owner<'_>>) -> Multi<'a> {
    let fence = |multi: Multi<'a>, owner: Owner<'_>| {
        multi.fence(&store.path(&[SERVICES, owner.service]), Some(owner.version))
    };
    owner.into_iter().fold(store.client.multi(), fence).set(&store.path(&[SCHEDULES]), "", None)
}

impl Declaration {
    /// A service cannot change a schedule that another owns or declares, and gets `InvalidSchedule`. If they agree, the newer one owns it.
    pub(super) async fn write(&self, store: &Store, owner: Option<Owner<'_>>) -> Result<()> {
        let Declaration { name, schedule, input, .. } = self;
        let path = store.path(&[SCHEDULES, name]);
        loop {
            let synced = store.synced();
            let (old, old_input) = tokio::try_join!(biased; synced.get(&path), async { or_default(read_input(store, name).await) })?;
            let old_record = old.as_ref().and_then(|(data, stat)| Some((from_json(data).ok()?, stat.mtime)));
            let old_record = old_record.as_ref().map(|(record, mtime)| (record, *mtime));
            let mut record = ScheduleRecord::new(schedule, self.record.options, old_record);
            record.kind = self.record.kind.clone();
            let old_service = old_record.and_then(|(old, _)| old.service.clone());
            record.service = old_service.clone();
            let is_same = old_record.is_some_and(|(old, mtime)| record == old.clone().handled_by(mtime))
                && old_input.as_ref() == Some(input);
            record.service = owner.map(|owner| owner.service.to_owned());
            let rival = owner.and_then(|owner| owner.rival);
            if is_same
                && (old_service == record.service
                    || rival.is_some_and(|rival| rival.is_newer && old_service.is_some()))
            {
                return Ok(());
            }
            let other_owner =
                old_service.as_deref().filter(|old| owner.is_some_and(|owner| owner.service != *old));
            if let Some(other) =
                other_owner.or(rival.map(|rival| rival.service)).filter(|_| !is_same && old.is_some())
            {
                return Err(JobError::InvalidSchedule(format!(
                    "{name:?} also belongs to the service {other:?}, and would change; use another name, or remove that schedule"
                )));
            }
            store.refresh_acl(Duration::ZERO).await?;
            store.ensure(&[TASKS, INBOX, SCHEDULES]).await?;
            let (record, mut replaced) = (to_json(&record), store.list(&[SCHEDULES, name]).await?);
            replaced.retain(|child| child == PAYLOAD || child == CONTEXT);
            let write = || {
                let multi = begin(store, owner);
                let multi = match &old {
                    Some((_, stat)) => multi.set(&path, record.clone(), Some(stat.version)),
                    None => multi.create(&path, record.clone(), Mode::Persistent),
                };
                // Recreating the children gives them the current ACL.
                let multi = replaced
                    .iter()
                    .fold(multi, |multi, child| multi.delete(&format!("{path}/{child}"), None));
                input.creating(multi, &path, true).commit()
            };
            match retrying!(store, write()) {
                Err(error) if is_conflict(&error) => {}
                result => return Ok(result.map(drop)?),
            }
        }
    }
}

/// Gives a schedule of `owner` to the service `heir`, unless it has changed since it was read.
pub(super) async fn pass_on(
    store: &Store,
    name: &str,
    (record, stat): (ScheduleRecord, Stat),
    owner: Owner<'_>,
    heir: &str,
) -> Result<()> {
    let mut record = record.handled_by(stat.mtime);
    record.service = Some(heir.to_owned());
    let (path, record) = (store.path(&[SCHEDULES, name]), to_json(&record));
    retrying!(store, begin(store, Some(owner)).set(&path, record.clone(), Some(stat.version)).commit())?;
    Ok(())
}

/// Returns whether the schedule existed.
pub(super) async fn remove(store: &Store, name: &str, owner: Option<Owner<'_>>) -> Result<bool> {
    let path = store.path(&[SCHEDULES, name]);
    let mut existed = false;
    while store.synced().stat(&path).await?.is_some() {
        existed = true;
        let children = store.list(&[SCHEDULES, name]).await?;
        let delete = || {
            let multi = begin(store, owner);
            let paths = children.iter().map(|child| store.path(&[SCHEDULES, name, child]));
            paths.fold(multi, |multi, child| multi.delete(&child, None)).delete(&path, None).commit()
        };
        match retrying!(store, delete()) {
            Ok(_) => break,
            Err(error) if error.is_no_node() => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(existed)
}
