//! The backup job.

use std::fs;
use std::num::NonZeroUsize;
use std::path::Path;
use std::process::Command;

use super::credentials::Credentials;
use super::decide::IDS;
use super::release::{Release, TLS_OPTIONS};
use crate::error::{Context, Result};
use crate::output::note;

const DIRECTORY: &str = "/backups";
const SUFFIX: &str = "-%Y%m%dT%H%M%SZ.backup";

pub async fn run(release: &Release, keep: NonZeroUsize) -> Result<()> {
    let (ensemble, login) = (release.probe(None).await, Credentials::from_environment()?.login());
    let commands = release.settings.get("admin.commandURL").unwrap_or_default();
    for id in IDS.filter(|&id| ensemble.serves(id)) {
        let mut backup = Command::new(std::env::current_exe()?);
        backup
            .args([
                "backup",
                &format!("{DIRECTORY}/{}{}", release.name, jiff::Timestamp::now().strftime(SUFFIX)),
            ])
            .args([
                "--admin",
                &format!("http://{}:8080/{}", release.host(id), commands.trim_start_matches('/')),
            ])
            .args(["--connect", &release.client_address(id).to_string()])
            .args(release.client_tls().into_iter().flat_map(|_| TLS_OPTIONS))
            .envs(["ZK_AUTH", "ZK_ADMIN_AUTH"].map(|name| (name, format!("digest:{login}"))));
        if backup.status()?.success() {
            return prune(Path::new(DIRECTORY), &release.name, keep).context(DIRECTORY);
        }
    }
    Err("no member delivered a backup".into())
}

fn prune(directory: &Path, release: &str, keep: NonZeroUsize) -> Result<()> {
    let mut backups = Vec::new();
    for entry in fs::read_dir(directory)? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        if name
            .strip_prefix(release)
            .is_some_and(|suffix| jiff::civil::DateTime::strptime(SUFFIX, suffix).is_ok())
        {
            backups.push(name);
        }
    }
    backups.sort();
    for name in backups.iter().rev().skip(keep.get()) {
        fs::remove_file(directory.join(name))?;
        note(&format!("Deleted {name}."));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_oldest_backups_of_this_release_are_deleted() {
        let directory = tempfile::tempdir().unwrap();
        let names = ["zk-20200101T000000Z", "zk-20200102T000000Z", "zk-2-20190101T000000Z", "zk-by-hand"];
        let files = names.map(|name| directory.path().join(format!("{name}.backup")));
        files.iter().for_each(|file| fs::write(file, "").unwrap());
        prune(directory.path(), "zk", NonZeroUsize::MIN).unwrap();
        assert_eq!(files.map(|file| file.exists()), [false, true, true, true]);
    }
}
