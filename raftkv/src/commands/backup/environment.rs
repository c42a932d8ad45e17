//! Rejects misspelled environment variables. Ignoring `RAFTKV_BACKUP_RECIPIENT`, for example, would
//! store a backup without encryption.

use anyhow::bail;
use strsim::damerau_levenshtein;

const PREFIX: &str = "RAFTKV_BACKUP";
/// A name that is at most this many edits away from a known name is taken for a typo.
const TYPO_EDITS_MAX: usize = 2;

/// Fails if one of `names` appears to be meant for `command`, which does not read it.
pub(super) fn refuse_unknown(command: &clap::Command, names: impl IntoIterator<Item = String>) -> anyhow::Result<()> {
    let read = command.get_arguments().filter_map(|argument| argument.get_env()?.to_str());
    let known: Vec<&str> = read.filter(|name| name.starts_with(PREFIX)).collect();
    for name in names.into_iter().filter(|name| !known.contains(&name.as_str())) {
        let upper = name.to_ascii_uppercase();
        let distances = known.iter().map(|known| (damerau_levenshtein(&upper, known), *known));
        let similar = distances.min().filter(|(edits, _)| *edits <= TYPO_EDITS_MAX);
        if let Some((_, similar)) = similar {
            bail!("unknown environment variable {name}; did you mean {similar}? No backup was taken");
        }
        if upper.starts_with(PREFIX) || upper.starts_with("RAFTKV_") && upper.contains("RECIPIENT") {
            bail!("unknown environment variable {name}; unset it, or use one of {}", known.join(", "));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Args;

    fn refusal(name: &str) -> Option<String> {
        let command = super::super::Arguments::augment_args(clap::Command::new("backup"));
        refuse_unknown(&command, [name.to_owned()]).err().map(|error| error.to_string())
    }

    #[test]
    fn a_misspelled_variable_is_refused_with_the_right_name() {
        for name in [
            "RAFTKV_BACKUP_RECIPIENT",
            "RAFTKV_BACKUPS_RECIPIENTS",
            "RAFTKV_BAKCUP_RECIPIENTS",
            "raftkv_backup_recipients",
            "RAFTKV_RECIPIENTS",
            "RAFTKV_BACKUP_ENCRYPT",
        ] {
            assert!(refusal(name).is_some_and(|text| text.contains("RAFTKV_BACKUP_RECIPIENTS")), "{name}");
        }
    }

    #[test]
    fn known_variables_and_those_of_other_programs_are_accepted() {
        for name in ["RAFTKV_BACKUP_TO", "RAFTKV_BACKUP_INSTANCE_ROLE", "RAFTKV_CA", "RAFTKV_ADMIN", "BACKUP_TO"] {
            assert_eq!(refusal(name), None);
        }
    }
}
