//! Reads a configuration file.

use super::environment::{Environment, host_name};
use super::resources::{GivenSizes, fit_to_volumes};
use super::{AccessLogConfig, MemoryPlan, ResourcesConfig};
use super::{ApiConfig, ClusterConfig, Config, ConfigError, LoggingConfig, NodeConfig, StorageConfig, TlsConfig};
use crate::config::volume::DataVolume;
use serde::{Deserialize, Serialize};
use std::io::ErrorKind;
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
    /// The section `[resources]`.
    pub resources: ResourcesConfig,
    /// The section `[access_log]`.
    pub access_log: AccessLogConfig,
    given_sizes: GivenSizes,
}

/// The layout of the file. With `#[serde(flatten)]`, errors would lose their line numbers.
#[derive(Serialize, Deserialize)]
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
    #[serde(default)]
    resources: ResourcesConfig,
    #[serde(default)]
    access_log: AccessLogConfig,
}

/// A second reading of the file, which tells a size that is set from a default.
#[derive(Default, Deserialize)]
#[serde(default)]
struct OnlySizes {
    storage: GivenSizes,
}

impl Settings {
    /// Reads and validates the file at `path`, and resolves its relative paths against the file's
    /// directory.
    ///
    /// # Errors
    /// Fails if the file cannot be read, or for the same reasons as [`Settings::parse`].
    pub fn load(path: &Path) -> Result<Settings, ConfigError> {
        let text =
            pki::small_file::read_to_string(path).map_err(|source| ConfigError::Read { path: path.into(), source })?;
        Ok(Settings::parse(&text, path)?.relative_to(path))
    }

    /// Like [`load`](Settings::load), and also applies the environment variables of this process. The
    /// file may be missing if they name the cluster.
    ///
    /// # Errors
    /// Fails for the same reasons as `load`, or if a variable is misspelled or has an invalid value.
    #[doc(hidden)]
    pub fn load_with_environment(path: &Path) -> anyhow::Result<Settings> {
        let environment = Environment::read(std::env::vars_os())?;
        let text = match pki::small_file::read_to_string(path) {
            Err(error) if error.kind() == ErrorKind::NotFound && environment.variable_of("cluster.id").is_some() => {
                String::new()
            }
            text => text.map_err(|source| ConfigError::Read { path: path.into(), source })?,
        };
        let applied = text.parse().map_err(anyhow::Error::from).and_then(|file| environment.apply(file, &host_name()));
        // A mistake in the file explains more than its consequences.
        let applied = applied.map_err(|consequence| match Settings::parse(&text, path) {
            Err(ConfigError::Parse { message, .. }) if message.contains("missing field") => consequence,
            parsed => parsed.err().map_or(consequence, Into::into),
        })?;
        match Settings::parse(&applied, path) {
            Ok(settings) => Ok(settings.relative_to(path)),
            Err(error) => {
                if let ConfigError::Value { key, problem, .. } = &error
                    && let Some(variable) = environment.variable_of(key)
                {
                    anyhow::bail!("{variable}: {problem}");
                }
                Err(error.into())
            }
        }
    }

    /// Returns the memory that the node plans with, in MiB.
    #[doc(hidden)]
    #[must_use]
    pub fn memory_mib(&self) -> u64 {
        self.resources.memory_mib()
    }

    /// Resolves relative paths against the directory of the file at `path`.
    fn relative_to(mut self, path: &Path) -> Settings {
        let (config, folder) = (&mut self.config, path.parent().unwrap_or(Path::new("")));
        let TlsConfig { ca, cert, key, api_cert, api_key, api_client_ca } = &mut config.tls;
        let optional = api_client_ca.iter_mut().chain(&mut self.access_log.path);
        for relative in [&mut config.node.data_dir, ca, cert, key, api_cert, api_key].into_iter().chain(optional) {
            *relative = folder.join(&*relative);
        }
        self
    }

    /// Parses and validates `text`. `path` is used only in error messages.
    ///
    /// # Errors
    /// Fails if the text is not TOML, or if it has an unknown key or an invalid value.
    pub fn parse(text: &str, path: &Path) -> Result<Settings, ConfigError> {
        let Sections { cluster, node, tls, api, storage, logging, resources, access_log } = toml::from_str(text)
            .map_err(|error| ConfigError::Parse {
                path: path.into(),
                suggestion: suggestion(error.message()),
                message: error.to_string(),
            })?;
        let config = Config { cluster, node, tls, storage, logging };
        let checked = config.check().and_then(|()| api.check(&config)).and_then(|()| resources.check());
        checked.map_err(|(key, problem)| ConfigError::Value { path: path.into(), key, problem })?;
        let given_sizes = toml::from_str::<OnlySizes>(text).unwrap_or_default().storage;
        Ok(Settings { config, api, resources, access_log, given_sizes })
    }

    pub(crate) fn volume(&self) -> DataVolume {
        DataVolume::new(&self.config.node.data_dir, self.resources.volume_mib)
    }

    /// Fits the sizes in `[storage]` to the node's memory and volumes, and divides the memory.
    pub(crate) fn fit_to_machine(&mut self) -> MemoryPlan {
        let volume = self.volume();
        let (memory_mib, Config { storage, .. }) = (self.resources.memory_mib(), &mut self.config);
        super::resources::warn_about_memory_limit(memory_mib);
        // A program may have changed a size after the file was read.
        let (defaults, given) = (StorageConfig::default(), self.given_sizes);
        let keep = |size: u64, default: u64, given: Option<u64>| (size != default || given.is_some()).then_some(size);
        let sizes = GivenSizes {
            block_cache_mib: keep(storage.block_cache_mib, defaults.block_cache_mib, given.block_cache_mib),
            write_buffer_mib: keep(storage.write_buffer_mib, defaults.write_buffer_mib, given.write_buffer_mib),
        };
        sizes.complete(storage, memory_mib);
        let wanted = storage.clone();
        let size_of = |name| volume.space_for(name).map(|space| space.total_bytes);
        fit_to_volumes(storage, size_of("wal"), size_of("state"));
        if *storage != wanted {
            let StorageConfig { log_segment_mib, log_retained_mib, write_buffer_mib, .. } = *storage;
            tracing::info!(log_segment_mib, log_retained_mib, write_buffer_mib, "sizes were reduced to fit the volume");
        }
        let plan = MemoryPlan::new(memory_mib, storage);
        if plan.block_cache + 2 * plan.write_buffer > plan.total / 2 {
            tracing::warn!(
                memory_mib,
                "the block cache and the write buffers take more than half of the node's memory; remove \
                 storage.block_cache_mib and storage.write_buffer_mib from the configuration, so that they follow \
                 the memory"
            );
        }
        plan
    }

    /// Returns all settings as TOML.
    pub(crate) fn text(&self) -> String {
        let Settings { config, api, resources, access_log, .. } = self.clone();
        let Config { cluster, node, tls, storage, logging } = config;
        let sections = Sections { cluster, node, tls, api, storage, logging, resources, access_log };
        toml::to_string(&sections).unwrap_or_else(|error| format!("# {error}\n"))
    }
}

impl From<Config> for Settings {
    /// Uses the defaults for the other sections.
    fn from(config: Config) -> Settings {
        Settings {
            config,
            api: ApiConfig::default(),
            resources: ResourcesConfig::default(),
            access_log: AccessLogConfig::default(),
            given_sizes: GivenSizes::default(),
        }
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
