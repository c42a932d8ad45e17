//! Turns `logging.level` into a filter.
//!
//! To `tracing`, any unknown word is the name of a module, and modules that a filter does not name
//! are silent. A typo would therefore turn the log off, so every filter gets a default level.
//!
//! A filter such as `raftkv::snapshots=debug` names a module, and modules move between versions. The
//! paths of released versions keep working.

use anyhow::Context;
use tracing::level_filters::LevelFilter;
use tracing_subscriber::EnvFilter;

const USE_A_LEVEL: &str = "use error, warn, info, debug or trace";
/// The prefixes of the crates that write to the log.
const CRATES: [&str; 8] = ["raftkv", "quinn", "rustls", "h2", "hyper", "tonic", "tower", "axum"];

/// The modules that write to the log and have moved, with their old and their current paths.
const MOVED: &[(&str, &str)] = &[
    ("raftkv::admin", "raftkv::maintenance"),
    ("raftkv::api::watches", "raftkv_replica::serving::watch::task"),
    ("raftkv::apply_thread", "raftkv::node::threads::apply"),
    ("raftkv::audit", "raftkv::maintenance::audit"),
    ("raftkv::audit", "raftkv_replica::maintenance::audit"),
    ("raftkv::audit::key", "raftkv_replica::maintenance::audit::key"),
    ("raftkv::audit::votes", "raftkv::node::audit::votes"),
    ("raftkv::certificates", "raftkv::node::certificates"),
    ("raftkv::certificates::renewal", "raftkv::maintenance::certificates"),
    ("raftkv::divergence", "raftkv::maintenance::consistency"),
    ("raftkv::directory", "raftkv_replica::cluster::directory"),
    ("raftkv::doors", "raftkv::api"),
    ("raftkv::doors::caller", "raftkv::service::executor"),
    ("raftkv::doors::http::listener", "raftkv::api::http::connection::listener"),
    ("raftkv::downloads", "raftkv::maintenance"),
    ("raftkv::driver", "raftkv_replica::consensus::driver"),
    ("raftkv::failure", "raftkv::node::failure"),
    ("raftkv::host", "raftkv::node::host"),
    ("raftkv::http", "raftkv::api::status_page"),
    ("raftkv::joining", "raftkv::maintenance::invitations"),
    ("raftkv::joining", "raftkv_replica::maintenance::promotion"),
    ("raftkv::long_reads", "raftkv::service::long_reads"),
    ("raftkv::maintenance::audit", "raftkv_replica::maintenance::audit"),
    ("raftkv::maintenance::consistency", "raftkv_replica::maintenance::consistency"),
    ("raftkv::maintenance::invitations", "raftkv_replica::maintenance::promotion"),
    ("raftkv::moves", "raftkv::maintenance::addresses"),
    ("raftkv::node::audit::key", "raftkv_replica::maintenance::audit::key"),
    ("raftkv::recovery", "raftkv_replica::startup::recovery"),
    ("raftkv::removal", "raftkv::node::peers::removal"),
    ("raftkv::scans", "raftkv::service::gate::scans"),
    ("raftkv::service::caller", "raftkv::service::executor"),
    ("raftkv::service::pipeline", "raftkv::service::gate"),
    ("raftkv::service::scans", "raftkv::service::gate::scans"),
    ("raftkv::snapshots", "raftkv::node::peers::snapshots"),
    ("raftkv::space", "raftkv::node::threads::space"),
    ("raftkv::state", "raftkv::node::disk::state"),
    ("raftkv::status", "raftkv::node::status"),
    ("raftkv::watches", "raftkv::node::threads::watches"),
    ("raftkv::watches::hub", "raftkv_replica::serving::watch::hub"),
    ("raftkv::watches::serve", "raftkv_replica::serving::watch::task"),
    ("raftkv_client::election", "raftkv_client::coordination::election"),
    ("raftkv_client::endpoint", "raftkv_client::routing::endpoint"),
    ("raftkv_client::find_leader", "raftkv_client::routing::find_leader"),
    ("raftkv_client::lease", "raftkv_client::coordination::lease"),
    ("raftkv_client::lock", "raftkv_client::coordination::lock"),
    ("raftkv_client::queue", "raftkv_client::coordination::queue"),
    ("raftkv_client::scan", "raftkv_client::kv::scan"),
    ("raftkv_client::snapshot", "raftkv_client::admin::snapshot"),
    ("raftkv_client::watch_task", "raftkv_client::kv::watch_task"),
    ("raftkv_client::writing", "raftkv_client::routing::writing"),
    ("raftkv_replica::directory", "raftkv_replica::cluster::directory"),
    ("raftkv_replica::driver", "raftkv_replica::consensus::driver"),
    ("raftkv_replica::recovery", "raftkv_replica::startup::recovery"),
    ("raftkv_storage::state::pin", "raftkv_storage::state::read::pin"),
    ("raftkv_storage::state::rocks", "raftkv_storage::state::engine::rocks"),
    ("raftkv_transport::client_server", "raftkv_transport::client::listener"),
    ("raftkv_transport::client_stream", "raftkv_transport::client::requests"),
    ("raftkv_transport::peer_incoming", "raftkv_transport::peer::incoming"),
    ("raftkv_transport::peer_outgoing", "raftkv_transport::peer::outgoing"),
    ("raftkv_transport::roster", "raftkv_transport::peer::roster"),
    ("raftkv_transport::snapshot", "raftkv_transport::peer::snapshot"),
    ("raftkv_transport::snapshot_server", "raftkv_transport::peer::snapshot::serve"),
];

/// Returns the filter for `logging.level`.
pub(crate) fn parse(filter: &str) -> anyhow::Result<EnvFilter> {
    // A later directive replaces this one.
    let default = if misspelled_level(filter).is_some() { "info" } else { "warn" };
    let directives = [default].into_iter().chain(directives(filter)).collect::<Vec<_>>().join(",");
    EnvFilter::try_new(with_current_paths(&directives)).with_context(|| format!("logging.level: {}", expected(filter)))
}

/// Like [`parse`], but an empty filter and a misspelled level are errors too.
pub(crate) fn parse_strictly(filter: &str) -> Option<EnvFilter> {
    parse(filter).ok().filter(|_| directives(filter).next().is_some() && misspelled_level(filter).is_none())
}

/// Returns the error message for an invalid filter.
pub(crate) fn expected(filter: &str) -> String {
    format!("`{filter}` is not a level or filter; {USE_A_LEVEL}")
}

/// Returns a warning if a filter has a word that is neither a level nor a crate. Released versions
/// start with such a filter, so it is not an error.
pub(crate) fn warning(filter: &str) -> Option<String> {
    let word = misspelled_level(filter)?;
    Some(format!("logging.level: `{word}` is not a level, so it is ignored, and the default is info; {USE_A_LEVEL}"))
}

fn misspelled_level(filter: &str) -> Option<&str> {
    let is_module = |word: &str| word.contains("::") || CRATES.iter().any(|name| word.starts_with(name));
    directives(filter)
        .find(|word| !word.contains(['=', '[']) && !is_module(word) && word.parse::<LevelFilter>().is_err())
}

fn directives(filter: &str) -> impl Iterator<Item = &str> {
    filter.split(',').map(str::trim).filter(|directive| !directive.is_empty())
}

/// Adds a directive with the current path for each directive that names a module that has moved.
fn with_current_paths(filter: &str) -> String {
    let mut extended = filter.to_owned();
    for directive in filter.split(',').filter(|directive| directive.contains("::")) {
        let (module, level) = directive.split_at(directive.find(['=', '[']).unwrap_or(directive.len()));
        for (old, current) in MOVED {
            if let Some(rest) = path_below(old, module) {
                extended.extend([",", current, rest, level]);
            } else if path_below(module, old).is_some() {
                // A directive also applies to submodules, and this one has left its parent.
                extended.extend([",", current, level]);
            }
        }
    }
    extended
}

/// Returns the rest of `path` if it names `parent` or one of its submodules.
fn path_below<'a>(parent: &str, path: &'a str) -> Option<&'a str> {
    path.strip_prefix(parent).filter(|rest| rest.is_empty() || rest.starts_with("::"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_level_off_turns_the_log_off() {
        for (filter, level, is_misspelled) in [
            ("warning", "info", true),
            ("INFO1", "info", true),
            ("log-debug", "info", true),
            ("debug,verbose", "debug", true),
            ("", "warn", false),
            ("raftvk=debug", "warn", false),
            ("raftkv::drvier", "warn", false),
            ("quinn_proto", "warn", false),
            (" Error , h2", "error", false),
            ("off", "off", false),
        ] {
            let parsed = parse(filter).expect(filter).to_string().to_lowercase();
            let levels: Vec<&str> = parsed.split(',').filter(|directive| !directive.contains('=')).collect();
            assert_eq!((levels, warning(filter).is_some()), (vec![level], is_misspelled), "{filter}");
        }
        assert!(parse("raftkv=warning").is_err());
    }

    #[test]
    fn a_filter_for_a_module_selects_it_wherever_it_is() {
        assert_eq!(with_current_paths("info,raftkv=warn"), "info,raftkv=warn");
        for old in ["raftkv::driver=debug", "raftkv_replica::driver=debug"] {
            assert!(with_current_paths(old).ends_with(",raftkv_replica::consensus::driver=debug"), "{old}");
        }
        let filter =
            with_current_paths("info,raftkv::snapshots=debug,raftkv::audit=trace,raftkv_transport::peer_outgoing");
        let directives: Vec<&str> = filter.split(',').collect();
        assert!(directives.contains(&"raftkv::node::peers::snapshots=debug"), "{filter}");
        assert!(directives.contains(&"raftkv_transport::peer::outgoing"), "{filter}");
        assert!(directives.contains(&"raftkv_replica::maintenance::audit::key=trace"), "{filter}");
        assert!(EnvFilter::try_new(filter).is_ok());
    }

    #[test]
    fn the_current_paths_name_modules_that_exist() {
        for (_, current) in MOVED {
            let (name, module) = current.split_once("::").unwrap_or((current, "lib"));
            let folder = name.trim_start_matches("raftkv_");
            let path = format!("{}/../{folder}/src/{}", env!("CARGO_MANIFEST_DIR"), module.replace("::", "/"));
            let exists = |path: &str| std::path::Path::new(path).exists();
            assert!(exists(&path) || exists(&format!("{path}.rs")), "{current} has moved again");
        }
    }
}
