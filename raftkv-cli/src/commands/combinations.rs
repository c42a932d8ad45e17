//! Tests that no option is accepted in a mode of a command that does not read it.

use super::arguments::Arguments;
use clap::builder::Resettable;
use clap::error::{ContextKind, ErrorKind};
use clap::{Arg, Command, CommandFactory};

/// For each argument that selects a mode, all arguments that the command accepts with it. A new option
/// must either be read in that mode and be added here, or conflict with the mode.
const MODES: &[(&str, &str, &str)] = &[
    (
        "import",
        "FILE|-",
        "--leased --encoding --format --flatten --key-column --value-column --variables --dry-run --prefix --add-prefix",
    ),
    (
        "import",
        "--dry-run",
        "FILE|- --leased --encoding --format --flatten --key-column --value-column --variables --prefix --add-prefix",
    ),
    ("import", "--from-etcd", "--follow --prune --prefix --allow-open --etcd-ca --etcd-cert --etcd-key --etcd-user"),
    ("export", "FILE|-", "--prefix --strip-prefix --format --rev --at --level --at-least-rev"),
    ("export", "--to-etcd", "--prefix --allow-open --etcd-ca --etcd-cert --etcd-key --etcd-user"),
    ("migrate", "--abort", "--from-etcd --etcd-ca --etcd-cert --etcd-key --etcd-user"),
    (
        "migrate",
        "--finish",
        "--from-etcd --allow-open --allow-missing-passwords --accept-data-loss --etcd-ca --etcd-cert --etcd-key --etcd-user",
    ),
    (
        "migrate",
        "--follow",
        "--from-etcd --dry-run --prefix --history-revisions --allow-unknown --allow-open --allow-unserved --etcd-config \
         --etcd-crl --certificate-users --allow-missing-passwords --etcd-ca --etcd-cert --etcd-key --etcd-user",
    ),
    ("scan", "--count", "--prefix --from --to --rev --at --level --at-least-rev"),
    ("watch", "--exec", "KEY --prefix --range --from-rev --at --initial --only --count"),
    ("watch", "--initial", "KEY --prefix --range --only --prev --exec --count --progress"),
    ("del", "--dry-run", "KEY --prefix --range --prev"),
    ("lock", "--try", "--ttl --grace CMD"),
    // The command itself rejects a VALUE, with its own advice.
    ("elect", "--observe", "VALUE"),
    ("lease keep-alive", "--once", ""),
    ("member add", "--token", "--peer --client --ttl --learner"),
    ("member add", "--ca-dir", "--peer --client --learner --out --dry-run"),
    ("member add", "--dry-run", "--peer --client --learner --ca-dir --out"),
    ("member replace", "--dry-run", "--peer --client --ca-dir --out --ttl"),
    ("cert renew", "--dir", "--ca-dir --valid-for --trust-clock"),
    ("cert rotate-ca", "--finish", "--ca-dir --valid-for"),
    ("cert rotate-ca", "--abort", "--ca-dir --valid-for"),
    ("token create", "--login", "--ttl --lifetime"),
    ("token create", "--metrics", "--ttl"),
    ("quota set", "--prefix", "--bytes --keys"),
    ("quota set", "--user", "--rate --leases --watches --connections"),
    ("user password", "--remove", ""),
];

#[test]
fn a_mode_accepts_only_the_options_that_it_reads() {
    let commands = commands();
    for (path, mode, wanted) in MODES {
        let (_, command) = commands.iter().find(|(known, _)| known == path).expect(path);
        let mode = optional(command).find(|argument| name(argument) == *mode).expect(mode);
        let is_accepted = |other: &&Arg| {
            *other != mode
                && !parse(command, &[mode, other]).is_err_and(|error| error.kind() == ErrorKind::ArgumentConflict)
        };
        let accepted: Vec<String> = optional(command).filter(is_accepted).map(name).collect();
        assert_eq!(accepted.join(" "), *wanted, "{path} {}", name(mode));
    }
}

/// clap waives `requires` if an argument that conflicts with the required option is present. The
/// command would then run in a mode that does not read the option.
#[test]
fn no_other_argument_replaces_the_option_that_an_option_requires() {
    let mut dependents = 0;
    let mut ignored = Vec::new();
    for (path, command) in commands() {
        for option in optional(&command) {
            let Err(error) = parse(&command, &[option]) else { continue };
            assert_eq!(error.kind(), ErrorKind::MissingRequiredArgument, "{path}: {error}");
            dependents += 1;
            let required = error.get(ContextKind::InvalidArg).expect("the error names the missing options").to_string();
            let others = optional(&command).filter(|other| !required.contains(&name(other)));
            let accepted = others.filter(|other| parse(&command, &[option, other]).is_ok());
            ignored.extend(accepted.map(|other| format!("{path} {} {}", name(option), name(other))));
        }
    }
    assert!(dependents >= 10, "only {dependents} options require another option");
    assert_eq!(ignored, Vec::<String>::new(), "these command lines ignore their first option");
}

/// Returns every command with its path. They accept any word as a value, and require an option only
/// for the sake of another option.
fn commands() -> Vec<(String, Command)> {
    let mut found = Vec::new();
    let mut waiting: Vec<_> = Arguments::command().get_subcommands().map(|it| (String::new(), it.clone())).collect();
    while let Some((parent, command)) = waiting.pop() {
        let path = format!("{parent} {}", command.get_name()).trim().to_owned();
        waiting.extend(command.get_subcommands().map(|below| (path.clone(), below.clone())));
        let groups: Vec<_> = command.get_groups().map(|group| group.get_id().clone()).collect();
        let command = groups.iter().fold(command, |command, id| command.mut_group(id, |group| group.required(false)));
        found.push((path, command.mut_args(relax).no_binary_name(true)));
    }
    found
}

fn relax(mut argument: Arg) -> Arg {
    if argument.get_action().takes_values() {
        argument = argument.value_parser(clap::value_parser!(String));
    }
    if argument.is_positional() {
        argument
    } else {
        argument.required(false).required_unless_present(Resettable::Reset)
    }
}

fn optional(command: &Command) -> impl Iterator<Item = &Arg> {
    command.get_arguments().filter(|argument| !argument.is_required_set())
}

fn name(argument: &Arg) -> String {
    match (argument.get_long(), argument.get_value_names()) {
        (Some(long), _) => format!("--{long}"),
        (None, Some([name, ..])) => name.to_string(),
        (None, _) => argument.get_id().to_string(),
    }
}

/// Parses a command line with the required arguments and the `given` arguments.
fn parse(command: &Command, given: &[&Arg]) -> Result<(), clap::Error> {
    let mut words: Vec<String> = command.get_arguments().filter(|it| it.is_required_set()).map(name).collect();
    let mut last = Vec::new();
    for argument in given {
        if argument.is_last_set() {
            last = vec!["--".to_owned(), name(argument)];
            continue;
        }
        words.push(name(argument));
        if !argument.is_positional() && argument.get_action().takes_values() {
            let count = argument.get_num_args().map_or(1, |range| range.min_values());
            words.extend(std::iter::repeat_n("value".to_owned(), count));
        }
    }
    command.clone().try_get_matches_from(words.into_iter().chain(last)).map(drop)
}
