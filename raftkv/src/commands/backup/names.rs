//! Names backups, and selects the backups that may be removed.

use backup::Contents;
use std::time::SystemTime;

/// Returns `CLUSTER_TIME_REVISION.snapshot`, with the suffix `.age` if the backup is encrypted.
pub(super) fn name_for(contents: &Contents, is_encrypted: bool) -> String {
    let time = humantime::format_rfc3339_millis(SystemTime::now()).to_string().replace(['-', ':'], "");
    format!("{}_{time}_{}.snapshot{}", contents.cluster, contents.revision, if is_encrypted { ".age" } else { "" })
}

/// Returns the backups to remove, so that `good` and the `keep - 1` backups before it remain.
///
/// Backups are ordered by revision, because a clock may have been wrong. Backups newer than `good`
/// also remain, but do not count toward `keep`, because they have not been verified.
pub(super) fn backups_to_delete<'n>(names: &'n [String], good: &str, keep: usize) -> Vec<&'n str> {
    let (cluster, newest) = parse(good).expect("it has a name from `name_for`");
    let older =
        names.iter().filter_map(|name| Some((parse(name).filter(|it| it.0 == cluster && it.1 < newest)?, &**name)));
    let mut older: Vec<_> = older.collect();
    older.sort_unstable();
    older.into_iter().rev().skip(keep - 1).map(|(_, name)| name).collect()
}

/// Splits the name of a backup into its cluster, revision and time.
fn parse(name: &str) -> Option<(&str, (u64, &str))> {
    let stem = name.strip_suffix(".age").unwrap_or(name).strip_suffix(".snapshot")?;
    let [cluster, time, revision] = stem.split('_').collect::<Vec<_>>()[..] else { return None };
    let is_time = time.ends_with('Z') && time.bytes().all(|byte| byte.is_ascii_digit() || b"T.Z".contains(&byte));
    is_time.then_some((cluster, (revision.parse().ok()?, time)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_older_backups_of_the_same_cluster_go_whatever_the_clock_said() {
        let names = [
            "kv_20990101T000000.000Z_9.snapshot",
            "kv_20260101T000000.000Z_10.snapshot.age",
            "kv_19700101T000000.000Z_11.snapshot",
            "kv_20260103T000000.000Z_12.snapshot",
            "kv-2_20250101T000000.000Z_1.snapshot",
            "kv_mine_1.snapshot",
            "notes.txt",
        ]
        .map(str::to_owned);
        assert_eq!(backups_to_delete(&names, &names[2], 1), [&names[1], &names[0]]);
        assert_eq!(backups_to_delete(&names, &names[2], 2), [&names[0]]);
        assert!(backups_to_delete(&names, &names[2], 3).is_empty());
    }
}
