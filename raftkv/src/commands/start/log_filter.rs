//! Keeps the log filters in the configurations of released versions working.
//!
//! A filter such as `raftkv::snapshots=debug` names a module, and modules move between versions.

use tracing::level_filters::LevelFilter;

/// The modules that write to the log and have moved, with their old and their current paths.
const MOVED: &[(&str, &str)] = &[
    ("raftkv", "raftkv_replica"),
    ("raftkv::admin", "raftkv::maintenance"),
    ("raftkv::apply_thread", "raftkv::node::threads::apply"),
    ("raftkv::audit", "raftkv::maintenance::audit"),
    ("raftkv::audit::key", "raftkv::node::audit::key"),
    ("raftkv::audit::votes", "raftkv::node::audit::votes"),
    ("raftkv::certificates", "raftkv::node::certificates"),
    ("raftkv::certificates::renewal", "raftkv::maintenance::certificates"),
    ("raftkv::divergence", "raftkv::maintenance::consistency"),
    ("raftkv::doors", "raftkv::api"),
    ("raftkv::doors::caller", "raftkv::service::caller"),
    ("raftkv::doors::http::listener", "raftkv::api::http::connection::listener"),
    ("raftkv::downloads", "raftkv::maintenance"),
    ("raftkv::failure", "raftkv::node::failure"),
    ("raftkv::host", "raftkv::node::host"),
    ("raftkv::http", "raftkv::api::status_page"),
    ("raftkv::joining", "raftkv::maintenance::invitations"),
    ("raftkv::long_reads", "raftkv::service::long_reads"),
    ("raftkv::moves", "raftkv::maintenance::addresses"),
    ("raftkv::removal", "raftkv::node::peers::removal"),
    ("raftkv::scans", "raftkv::service::scans"),
    ("raftkv::snapshots", "raftkv::node::peers::snapshots"),
    ("raftkv::space", "raftkv::node::threads::space"),
    ("raftkv::state", "raftkv::node::disk::state"),
    ("raftkv::status", "raftkv::node::status"),
    ("raftkv::watches", "raftkv::node::watches"),
    ("raftkv::watches::hub", "raftkv::node::watches"),
    ("raftkv::watches::serve", "raftkv::api::watches"),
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

/// Returns a warning if a filter has a word that looks like a level, but names a module. Such a filter
/// is valid, but on its own it silences the node.
pub(crate) fn warning(filter: &str) -> Option<String> {
    let is_word = |text: &&str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphabetic());
    let mut words = filter.split(',').map(str::trim).filter(is_word);
    let word =
        words.find(|word| word.parse::<LevelFilter>().is_err() && !matches!(*word, "raftkv" | "quinn" | "rustls"))?;
    Some(format!(
        "logging.level: `{word}` is not a level, so messages are missing; use error, warn, info, debug or trace"
    ))
}

/// Adds a directive with the current path for each directive that names a module that has moved.
pub(super) fn with_current_paths(filter: &str) -> String {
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
    use tracing_subscriber::EnvFilter;

    #[test]
    fn a_filter_for_a_module_selects_it_wherever_it_is() {
        assert_eq!(with_current_paths("info,raftkv=warn"), "info,raftkv=warn");
        assert_eq!(with_current_paths("raftkv::driver=debug"), "raftkv::driver=debug,raftkv_replica::driver=debug");
        let filter =
            with_current_paths("info,raftkv::snapshots=debug,raftkv::audit=trace,raftkv_transport::peer_outgoing");
        let directives: Vec<&str> = filter.split(',').collect();
        assert!(directives.contains(&"raftkv::node::peers::snapshots=debug"), "{filter}");
        assert!(directives.contains(&"raftkv_transport::peer::outgoing"), "{filter}");
        assert!(directives.contains(&"raftkv::node::audit::key=trace"), "{filter}");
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
