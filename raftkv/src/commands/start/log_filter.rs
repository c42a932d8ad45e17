//! Turns `logging.level` into a filter.
//!
//! To `tracing`, any unknown word is the name of a module, and modules that a filter does not name
//! are silent. A typo would therefore turn the log off, so every filter gets a default level.

use anyhow::Context;
use tracing::level_filters::LevelFilter;
use tracing_subscriber::EnvFilter;

const USE_A_LEVEL: &str = "use error, warn, info, debug or trace";
/// The prefixes of the crates that write to the log.
const CRATES: [&str; 8] = ["raftkv", "quinn", "rustls", "h2", "hyper", "tonic", "tower", "axum"];

/// The name that the manual gives to the driver, and the driver's module.
const DRIVER: (&str, &str) = ("raftkv::driver", "raftkv_replica::consensus::driver");

/// Returns the filter for `logging.level`.
pub(crate) fn parse(filter: &str) -> anyhow::Result<EnvFilter> {
    // A later directive replaces this one.
    let default = if misspelled_level(filter).is_some() { "info" } else { "warn" };
    let directives = [default].into_iter().chain(directives(filter)).collect::<Vec<_>>().join(",");
    EnvFilter::try_new(directives.replace(DRIVER.0, DRIVER.1))
        .with_context(|| format!("logging.level: {}", expected(filter)))
}

/// Like [`parse`], but an empty filter and a misspelled level are errors too.
pub(crate) fn parse_strictly(filter: &str) -> Option<EnvFilter> {
    parse(filter).ok().filter(|_| directives(filter).next().is_some() && misspelled_level(filter).is_none())
}

/// Returns the error message for an invalid filter.
pub(crate) fn expected(filter: &str) -> String {
    format!("`{filter}` is not a level or filter; {USE_A_LEVEL}")
}

/// Returns a warning if a filter has a word that is neither a level nor a crate. A typo in the
/// log level must not keep a node from starting, so it is not an error.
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
    fn the_manual_s_name_of_the_driver_selects_its_module() {
        let filter = parse("info,raftkv::driver=debug").unwrap().to_string();
        let driver = std::any::type_name::<replica::consensus::driver::DriverConfig>();
        let (module, _) = filter.split(',').find_map(|directive| directive.split_once('=')).unwrap();
        assert!(driver.starts_with(module), "{filter} does not select {driver}");
    }
}
