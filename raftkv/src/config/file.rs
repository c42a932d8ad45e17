//! Reads a configuration file.

use super::environment::{Environment, host_name};
use super::resources::{GivenSizes, fit_to_volumes};
use super::{ConfigError, Configuration, MemoryPlan, StorageConfig, TlsConfig};
use crate::config::volume::DataVolume;
use serde::Deserialize;
use std::io::ErrorKind;
use std::path::Path;

/// A second reading of the file, which tells a size that is set from a default.
#[derive(Default, Deserialize)]
#[serde(default)]
struct OnlySizes {
    storage: GivenSizes,
}

impl Configuration {
    /// Reads and validates the file at `path`, and resolves its relative paths against the file's
    /// directory.
    ///
    /// # Errors
    /// Fails if the file cannot be read, or for the same reasons as [`Configuration::parse`].
    pub fn load(path: &Path) -> Result<Configuration, ConfigError> {
        let text =
            pki::small_file::read_to_string(path).map_err(|source| ConfigError::Read { path: path.into(), source })?;
        Ok(Configuration::parse(&text, path)?.relative_to(path))
    }

    /// Like [`load`](Configuration::load), and also applies the environment variables of this process. The
    /// file may be missing if they name the cluster.
    ///
    /// # Errors
    /// Fails for the same reasons as `load`, or if a variable is misspelled or has an invalid value.
    #[doc(hidden)]
    pub fn load_with_environment(path: &Path) -> anyhow::Result<Configuration> {
        let environment = Environment::read(std::env::vars_os())?;
        let text = match pki::small_file::read_to_string(path) {
            Err(error) if error.kind() == ErrorKind::NotFound && environment.variable_of("cluster.id").is_some() => {
                String::new()
            }
            text => text.map_err(|source| ConfigError::Read { path: path.into(), source })?,
        };
        let applied = text.parse().map_err(anyhow::Error::from).and_then(|file| environment.apply(file, &host_name()));
        // A mistake in the file explains more than its consequences.
        let applied = applied.map_err(|consequence| match Configuration::parse(&text, path) {
            Err(ConfigError::Parse { message, .. }) if message.contains("missing field") => consequence,
            parsed => parsed.err().map_or(consequence, Into::into),
        })?;
        match Configuration::parse(&applied, path) {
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
    fn relative_to(mut self, path: &Path) -> Configuration {
        let folder = path.parent().unwrap_or(Path::new(""));
        let TlsConfig { ca, cert, key, api_cert, api_key, api_client_ca, crl } = &mut self.tls;
        let optional = api_client_ca.iter_mut().chain(crl).chain(&mut self.access_log.path);
        for relative in [&mut self.node.data_dir, ca, cert, key, api_cert, api_key].into_iter().chain(optional) {
            *relative = folder.join(&*relative);
        }
        self
    }

    /// Parses and validates `text`. `path` is used only in error messages.
    ///
    /// # Errors
    /// Fails if the text is not TOML, or if it has an unknown key or an invalid value.
    pub fn parse(text: &str, path: &Path) -> Result<Configuration, ConfigError> {
        let mut config: Configuration = toml::from_str(text).map_err(|error| ConfigError::Parse {
            path: path.into(),
            suggestion: suggestion(error.message()),
            message: error.to_string(),
        })?;
        let checked = config.check().and_then(|()| config.api.check(&config)).and_then(|()| config.resources.check());
        checked.map_err(|(key, problem)| ConfigError::Value { path: path.into(), key, problem })?;
        config.given_sizes = toml::from_str::<OnlySizes>(text).unwrap_or_default().storage;
        Ok(config)
    }

    pub(crate) fn volume(&self) -> DataVolume {
        DataVolume::new(&self.node.data_dir, self.resources.volume_mib)
    }

    /// Fits the sizes in `[storage]` to the node's memory and volumes, and divides the memory.
    pub(crate) fn fit_to_machine(&mut self) -> MemoryPlan {
        let volume = self.volume();
        let memory_mib = self.resources.memory_mib();
        let storage = &mut self.storage;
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
        toml::to_string(self).unwrap_or_else(|error| format!("# {error}\n"))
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
