//! Reads a configuration file.

use super::{ApiConfig, ClusterConfig, Config, ConfigError, LoggingConfig, NodeConfig, StorageConfig, TlsConfig};
use serde::Deserialize;
use std::path::Path;

/// All sections of a node's configuration file.
///
/// Programs can construct a [`Config`] field by field, so it cannot get further fields. Newer
/// sections are therefore stored next to it.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Settings {
    /// The sections `[cluster]`, `[node]`, `[tls]`, `[storage]` and `[logging]`.
    pub config: Config,
    /// The section `[api]`.
    pub api: ApiConfig,
}

/// The layout of the file. With `#[serde(flatten)]`, errors would lose their line numbers.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Sections {
    cluster: ClusterConfig,
    node: NodeConfig,
    tls: TlsConfig,
    #[serde(default)]
    api: ApiConfig,
    #[serde(default)]
    storage: StorageConfig,
    #[serde(default)]
    logging: LoggingConfig,
}

impl Settings {
    /// Reads and validates the file at `path`, and resolves its relative paths against the file's
    /// directory.
    ///
    /// # Errors
    /// Fails if the file cannot be read, or for the same reasons as [`Settings::parse`].
    pub fn load(path: &Path) -> Result<Settings, ConfigError> {
        let text = std::fs::read_to_string(path).map_err(|source| ConfigError::Read { path: path.into(), source })?;
        let mut settings = Settings::parse(&text, path)?;
        let (config, folder) = (&mut settings.config, path.parent().unwrap_or(Path::new("")));
        let TlsConfig { ca, cert, key, api_cert, api_key, api_client_ca } = &mut config.tls;
        for relative in [&mut config.node.data_dir, ca, cert, key, api_cert, api_key].into_iter().chain(api_client_ca) {
            *relative = folder.join(&*relative);
        }
        Ok(settings)
    }

    /// Parses and validates `text`. `path` is used only in error messages.
    ///
    /// # Errors
    /// Fails if the text is not TOML, or if it has an unknown key or an invalid value.
    pub fn parse(text: &str, path: &Path) -> Result<Settings, ConfigError> {
        let Sections { cluster, node, tls, api, storage, logging } =
            toml::from_str(text).map_err(|error| ConfigError::Parse {
                path: path.into(),
                suggestion: suggestion(error.message()),
                message: error.to_string(),
            })?;
        let config = Config { cluster, node, tls, storage, logging };
        let checked = config.check().and_then(|()| api.check(&config));
        checked.map_err(|(key, problem)| ConfigError::Value { path: path.into(), key, problem })?;
        Ok(Settings { config, api })
    }
}

impl From<Config> for Settings {
    /// Uses the defaults for the other sections.
    fn from(config: Config) -> Settings {
        Settings { config, api: ApiConfig::default() }
    }
}

/// Returns the known key that most resembles the unknown key in a parser's message, if the unknown
/// key looks like a typo.
fn suggestion(message: &str) -> Option<String> {
    let mut quoted = message.split('`').skip(1).step_by(2);
    // The TOML parser has no error kind for an unknown key: serde reports it only as text.
    if !message.starts_with("unknown field") {
        return None;
    }
    let unknown = quoted.next()?;
    quoted
        .map(|known| (strsim::damerau_levenshtein(unknown, known), known))
        .filter(|(distance, known)| *distance <= known.len() / 3 + 1)
        .min()
        .map(|(_, known)| known.to_owned())
}
