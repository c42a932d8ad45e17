//! Takes settings from environment variables, and a node's ID from its host name
//! (`docs/operations/containers.md`).
//!
//! The values are written into the text of the configuration, so that they pass the same checks as
//! the file. The names are derived from the fields of the sections, so every setting has one.

use super::{AccessLogConfig, ApiConfig, BootstrapConfig, ClusterConfig, LimitsConfig, LoggingConfig, NodeConfig};
use super::{ElectionsConfig, NetworkConfig, ResourcesConfig, RetentionConfig, StorageConfig, TlsConfig};
use crate::provision::NodeSpec;
use anyhow::{Context, anyhow, bail};
use protocol::formats::{parse_count, parse_duration, parse_size, parse_switch};
use protocol::kv::milliseconds;
use protocol::settings;
use serde::de::{DeserializeOwned, Deserializer, Error as _, Visitor};
use std::ffi::OsString;
use std::time::Duration;
use toml::Value;
use toml_edit::{DocumentMut, Item};

/// A name that is at most this many edits away from the name of a setting is taken for a typo.
const TYPO_EDITS_MAX: usize = 2;
/// The variables that are not settings, but that the programs read or set, without `RAFTKV_`.
const OTHER_VARIABLES: &[&str] = &[
    "ADMIN",
    "API",
    "BOOTSTRAP",
    "CA",
    "CERT",
    "CONTEXT",
    "CONTEXTS",
    "ENDPOINTS",
    "FENCING_TOKEN",
    "HTTP",
    "KEY",
    "TIMEOUT",
];
const OTHER_PREFIXES: &[&str] = &["BACKUP_", "EVENT_", "LOCK_"];
/// Existing scripts may have variables that begin like these sections, such as `RAFTKV_RETENTION_DAYS`.
const SHARED_SECTIONS: &[&str] = &["retention", "elections", "bootstrap", "network"];

/// A setting that an environment variable can set.
struct Setting {
    section: &'static str,
    key: &'static str,
    variable: String,
    /// Checks that a table with this key alone has a value of the right type.
    check: fn(Value) -> Result<(), String>,
}

/// The settings that are set in an environment. A setting without a value removes its key from the file.
pub(super) struct Environment(Vec<(Setting, Option<Value>)>);

impl Environment {
    /// Reads the variables. An empty variable counts as not set.
    pub(super) fn read(variables: impl IntoIterator<Item = (OsString, OsString)>) -> anyhow::Result<Environment> {
        let mut found = Vec::new();
        for (name, text) in variables {
            let Some(name) = name.to_str().filter(|name| name.to_ascii_uppercase().starts_with("RAFT")) else {
                continue;
            };
            match all_settings().find(|setting| setting.variable == name) {
                None => refuse_typo(name)?,
                Some(_) if text.is_empty() => {}
                Some(setting) => {
                    let text = text.to_str().with_context(|| format!("{name} is not valid UTF-8"))?;
                    // A variable that is filled from a file often ends with a line break.
                    let value = Some(text.trim()).filter(|text| !setting.is_removed_by(text));
                    let value = value
                        .map(|text| setting.parse(text))
                        .transpose()
                        .map_err(|cause| anyhow!("{name}: {cause}"))?;
                    found.push((setting, value));
                }
            }
        }
        Ok(Environment(found))
    }

    /// Returns the variable that sets a key such as `node.id`.
    pub(super) fn variable_of(&self, key: &str) -> Option<&str> {
        let sets_key = |(setting, _): &&(Setting, Option<Value>)| format!("{}.{}", setting.section, setting.key) == key;
        self.0.iter().find(sets_key).map(|(setting, _)| setting.variable.as_str())
    }

    /// Returns the configuration with the values of the variables.
    pub(super) fn apply(&self, mut document: DocumentMut, host_name: &str) -> anyhow::Result<String> {
        for (Setting { section, key, .. }, value) in &self.0 {
            match value {
                Some(value) => table(&mut document, section)?.insert(key, Item::Value(value.to_string().parse()?)),
                None => table(&mut document, section)?.remove(key),
            };
        }
        table(&mut document, "tls")?;
        if !table(&mut document, "node")?.contains_key("id") {
            let id = own_id(&document.to_string().parse()?, host_name)?;
            table(&mut document, "node")?.insert("id", toml_edit::value(id));
        }
        Ok(document.to_string())
    }
}

/// Returns a warning for each variable with the prefix `RAFTKV_` that no program of raftkv reads. Such a
/// name is not refused, because scripts use names like `RAFTKV_DATA_DIR` for themselves.
///
/// # Errors
/// Fails if a variable is misspelled or has a value of the wrong type.
pub fn check_environment() -> anyhow::Result<Vec<String>> {
    Environment::read(std::env::vars_os())?;
    Ok(std::env::vars_os().filter_map(|(name, text)| warning(name.to_str()?, &text.to_string_lossy())).collect())
}

fn warning(name: &str, text: &str) -> Option<String> {
    let rest = name.strip_prefix("RAFTKV_")?;
    let is_known = OTHER_VARIABLES.contains(&rest)
        || OTHER_PREFIXES.iter().any(|prefix| rest.starts_with(prefix))
        || all_settings().any(|setting| setting.variable == name);
    if is_known || text.is_empty() || describes_service(name, text) {
        return None;
    }
    let advice = match setting_shortened_to(name) {
        Some(meant) => format!("did you mean {}?", meant.variable),
        None => "see \"Settings from the environment\" in docs/operations/containers.md".to_owned(),
    };
    Some(format!("the environment variable {name} is not a setting and is ignored; {advice}"))
}

/// Kubernetes describes each Service in variables that begin with the name of the Service.
fn describes_service(name: &str, text: &str) -> bool {
    name.contains("_SERVICE_") || name.contains("_PORT_") || name.ends_with("_PORT") && text.contains("://")
}

/// Returns the setting whose name this would be, if its section were not omitted or abbreviated.
fn setting_shortened_to(name: &str) -> Option<Setting> {
    let rest = name.strip_prefix("RAFTKV")?.to_ascii_lowercase();
    all_settings().find(|setting| {
        let section = rest.strip_suffix(&format!("_{}", setting.key)).map(|it| it.trim_start_matches('_'));
        section.is_some_and(|section| setting.section.split('.').any(|part| part.starts_with(section)))
    })
}

/// Returns the machine's host name.
#[must_use]
pub fn host_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

/// Returns whether a member with this name is meant to run on this host.
#[must_use]
pub fn is_named_after(member: &str, host_name: &str) -> bool {
    host_name.split('.').next().is_some_and(|label| label.eq_ignore_ascii_case(member))
}

fn own_id(configuration: &toml::Table, host_name: &str) -> anyhow::Result<i64> {
    let members = configuration.get("cluster").and_then(|cluster| cluster.get("members")?.as_array());
    let is_own =
        |member: &&Value| member.get("name").and_then(Value::as_str).is_some_and(|it| is_named_after(it, host_name));
    members.into_iter().flatten().find(is_own).and_then(|member| member.get("id")?.as_integer()).with_context(|| {
        format!(
            "node.id is not set, and no member in cluster.members is named after the host name `{host_name}`; set \
             node.id or RAFTKV_NODE_ID, or change the host name"
        )
    })
}

fn table<'a>(document: &'a mut DocumentMut, section: &str) -> anyhow::Result<&'a mut dyn toml_edit::TableLike> {
    let root: &mut dyn toml_edit::TableLike = document.as_table_mut();
    section.split('.').try_fold(root, |parent, name| {
        let child = parent.entry(name).or_insert_with(toml_edit::table);
        child.as_table_like_mut().with_context(|| format!("`{name}` must be a section of the configuration"))
    })
}

fn all_settings() -> impl Iterator<Item = Setting> {
    let sections = [
        settings_of::<ClusterConfig>("cluster"),
        settings_of::<LimitsConfig>("cluster.limits"),
        settings_of::<NodeConfig>("node"),
        settings_of::<TlsConfig>("tls"),
        settings_of::<ApiConfig>("api"),
        settings_of::<StorageConfig>("storage"),
        settings_of::<LoggingConfig>("logging"),
        settings_of::<ResourcesConfig>("resources"),
        settings_of::<AccessLogConfig>("access_log"),
        settings_of::<RetentionConfig>("retention"),
        settings_of::<ElectionsConfig>("elections"),
        settings_of::<BootstrapConfig>("bootstrap"),
        settings_of::<NetworkConfig>("network"),
    ];
    sections.into_iter().flatten().filter(|setting| setting.key != "limits")
}

fn settings_of<Section: DeserializeOwned>(section: &'static str) -> Vec<Setting> {
    let check = |table: Value| match table.try_into::<Section>() {
        // The other keys of the section are absent, and serde reports that last.
        Err(error) if !error.message().starts_with("missing field") => Err(error.message().to_owned()),
        Ok(_) | Err(_) => Ok(()),
    };
    let mut keys: &[&str] = &[];
    let _interrupted = Section::deserialize(FieldNames(&mut keys));
    let setting = |&key| Setting { section, key, variable: prefix_of(section) + &str::to_ascii_uppercase(key), check };
    keys.iter().map(setting).collect()
}

fn prefix_of(section: &str) -> String {
    format!("RAFTKV_{}_", section.to_ascii_uppercase().replace('.', "_"))
}

impl Setting {
    /// Returns the first reading of `text` that has the type of this setting.
    fn parse(&self, text: &str) -> Result<Value, String> {
        let list = || text.split(',').map(str::trim).filter(|element| !element.is_empty());
        if self.key == "members" && !text.starts_with('[') {
            return list().zip(1..).map(|(node, id)| member(id, node)).collect::<Result<_, _>>().map(Value::Array);
        }
        let check = |value: &Value| (self.check)(toml::Table::from_iter([(self.key.to_owned(), value.clone())]).into());
        let literal = text.parse::<Value>().ok().filter(|it| it.is_integer() || it.is_bool() || it.is_array());
        let readings = literal.into_iter().chain([text.into(), list().collect::<Vec<_>>().into()]);
        let mut first_error = None;
        for value in readings {
            match check(&value) {
                Ok(()) => return Ok(value),
                Err(error) => first_error = first_error.or(Some(error)),
            }
        }
        // Other spellings come last, so that they never change the meaning of a value that the file accepts.
        if check(&Value::Boolean(true)).is_ok() {
            return parse_switch(text).map(Value::Boolean);
        }
        if check(&Value::Integer(1)).is_ok() {
            let too_large = || format!("{text} is too large");
            let number = Value::Integer(self.number(text)?.try_into().map_err(|_| too_large())?);
            return check(&number).map(|()| number).map_err(|_| too_large());
        }
        let lower = Value::from(text.to_ascii_lowercase());
        check(&lower).map(|()| lower).map_err(|_| first_error.unwrap_or_default())
    }

    /// Reads a number that may have a unit, and converts it to the unit in the name of this setting.
    fn number(&self, text: &str) -> Result<u64, String> {
        const MIB: u64 = 1 << 20;
        if self.key.ends_with("_mib") {
            let bytes = parse_size(text, "MiB")?;
            // Zero disables some of these settings, so it must not be the result of rounding.
            if (1..MIB).contains(&bytes) { Err(format!("{text} is less than 1 MiB")) } else { Ok(bytes / MIB) }
        } else if self.key.contains("_bytes") {
            parse_size(text, "B")
        } else if self.key.ends_with("_ms") {
            parse_duration(text, Some(Duration::from_millis(1))).map(milliseconds)
        } else {
            parse_count(text)
        }
    }

    /// Whether `text` means "none", as it does for this setting in `raftkv-cli settings set`.
    fn is_removed_by(&self, text: &str) -> bool {
        let of_cluster = settings::Setting::from_name(self.key).ok();
        of_cluster.is_some_and(|setting| setting.parse(text).is_ok_and(|value| setting.show(value) == "none"))
    }
}

fn member(id: i64, node: &str) -> Result<Value, String> {
    let NodeSpec { name, host, port } = node.parse()?;
    let (client, peer) = (format!("{host}:{port}"), format!("{host}:{}", port + 1));
    Ok(toml::toml! { id = id name = name client = client peer = peer }.into())
}

fn refuse_typo(name: &str) -> anyhow::Result<()> {
    // These names belong to a Service or to a script, because no setting is a port.
    if name.contains("_SERVICE_") || name.split('_').any(|word| word == "PORT") {
        return Ok(());
    }
    let upper = name.to_ascii_uppercase();
    let distances = all_settings().map(|setting| (strsim::damerau_levenshtein(&upper, &setting.variable), setting));
    let Some((edits, similar)) = distances.min_by_key(|(edits, _)| *edits) else { return Ok(()) };
    let is_reserved = |setting: Setting| {
        !SHARED_SECTIONS.contains(&setting.section) && upper.starts_with(&prefix_of(setting.section))
    };
    if edits <= TYPO_EDITS_MAX || all_settings().any(is_reserved) {
        bail!(
            "the environment variable {name} is not a setting; did you mean {}? See \"Settings from the environment\" in \
             docs/operations/containers.md",
            similar.variable
        );
    }
    Ok(())
}

/// A deserializer that only records the names of a struct's fields.
struct FieldNames<'a>(&'a mut &'static [&'static str]);

impl<'de> Deserializer<'de> for FieldNames<'_> {
    type Error = serde::de::value::Error;

    fn deserialize_any<V: Visitor<'de>>(self, _visitor: V) -> Result<V::Value, Self::Error> {
        Err(Self::Error::custom("only the names of the fields are wanted"))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Self::Error> {
        *self.0 = fields;
        self.deserialize_any(visitor)
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf option unit unit_struct
        newtype_struct seq tuple tuple_struct map enum identifier ignored_any
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Configuration;

    const SAMPLE: &str = include_str!("../../../deploy/raftkv.toml");

    fn settings(file: &str, variables: &[(&str, &str)], host_name: &str) -> anyhow::Result<Configuration> {
        let environment = Environment::read(variables.iter().map(|(name, text)| (name.into(), text.into())))?;
        Ok(Configuration::parse(&environment.apply(file.parse()?, host_name)?, "file".as_ref())?)
    }

    #[test]
    fn every_key_of_the_sample_has_a_variable_that_takes_its_value() {
        let (mut section, mut count) = ("", 0);
        for line in SAMPLE.lines() {
            section = line.strip_prefix('[').map_or(section, |name| name.trim_matches(['[', ']']));
            let Ok(pair) = line.trim_start_matches("# ").parse::<toml::Table>() else { continue };
            for (key, value) in pair.iter().filter(|_| !line.starts_with('[') && section != "cluster.members") {
                let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
                let name = prefix_of(section) + &key.to_ascii_uppercase();
                assert_eq!(
                    Environment::read([(name.into(), text.into())]).unwrap().0[0].1.as_ref(),
                    Some(value),
                    "{line}"
                );
                count += 1;
            }
        }
        assert_eq!(count, all_settings().filter(|setting| setting.key != "members").count());
    }

    #[test]
    fn variables_take_precedence_over_the_file_unless_they_are_empty() {
        let variables = [
            ("RAFTKV_CLUSTER_ID", "123"),
            ("RAFTKV_CLUSTER_LIMITS_LEASES_MAX", "7\n"),
            ("RAFTKV_API_NAMES", "a.example, 10.0.0.9"),
            ("RAFTKV_NODE_DATA_DIR", "a \"b\"\n[c]"),
            ("RAFTKV_LOGGING_LEVEL", ""),
        ];
        let config = settings(SAMPLE, &variables, "other").unwrap();
        let api = &config.api;
        assert_eq!((config.cluster.id.as_str(), config.cluster.limits.leases_max), ("123", 7));
        assert_eq!((config.node.data_dir.to_str(), config.logging.level.as_str()), (Some("a \"b\"\n[c]"), "info"));
        assert_eq!(api.names, ["a.example", "10.0.0.9"]);
    }

    #[test]
    fn variables_take_values_as_people_type_them() {
        let variables = [
            ("RAFTKV_RESOURCES_MEMORY_MIB", "8GiB"),
            ("RAFTKV_STORAGE_LOG_RETAINED_MIB", "8 gb"),
            ("RAFTKV_CLUSTER_VALUE_BYTES_MAX", "1.5Mi"),
            ("RAFTKV_CLUSTER_ELECTION_TIMEOUT_MS", "2s"),
            ("RAFTKV_CLUSTER_LEASE_READS", "TRUE"),
            ("RAFTKV_CLUSTER_LIMITS_LEASES_MAX", "200,000"),
            ("RAFTKV_CLUSTER_COMPACT_AGE", "12 Hours"),
            ("RAFTKV_CLUSTER_QUOTA_MIB", "none"),
        ];
        let Configuration { cluster, resources, storage, .. } =
            settings(&SAMPLE.replace("# quota_mib", "quota_mib"), &variables, "n1").unwrap();
        assert_eq!((resources.memory_mib, storage.log_retained_mib), (Some(8192), 7629));
        assert_eq!((cluster.value_bytes_max, cluster.election_timeout_ms), (3 << 19, 2000));
        assert_eq!((cluster.lease_reads, cluster.limits.leases_max, cluster.quota_mib), (true, 200_000, None));
        assert_eq!(cluster.compact_age, Some(Duration::from_secs(12 * 3600)));
    }

    #[test]
    fn a_node_needs_no_file_and_finds_itself_by_its_host_name() {
        let variables = [("RAFTKV_CLUSTER_ID", "kv"), ("RAFTKV_CLUSTER_MEMBERS", "kv-0=a,kv-1=b:8000,kv-2=c")];
        let config = settings("", &variables, "kv-1.kv.default.svc").unwrap();
        assert_eq!((config.node.id, config.own_member().peer.as_str()), (2, "b:8001"));
        assert!(settings("", &variables, "kv-3").unwrap_err().to_string().contains("host name `kv-3`"));
    }

    #[test]
    fn names_that_no_program_reads_cause_a_warning() {
        for (name, advice) in [
            ("RAFTKV_LOG_LEVEL", "RAFTKV_LOGGING_LEVEL"),
            ("RAFTKV_DATA_DIR", "RAFTKV_NODE_DATA_DIR"),
            ("RAFTKV_LIMITS_LEASES_MAX", "RAFTKV_CLUSTER_LIMITS_LEASES_MAX"),
            ("RAFTKV_LOGLEVEL", "containers.md"),
            ("RAFTKV_API_PORT", "containers.md"),
        ] {
            assert!(warning(name, "7420").is_some_and(|text| text.contains(advice)), "{name}");
        }
        for name in ["RAFTKV_LOGGING_LEVEL", "RAFTKV_KEY", "RAFTKV_LOCK_KEY", "RAFTKV_PORT_7420_TCP_PORT", "HOME"] {
            assert_eq!(warning(name, "7420"), None);
        }
        assert_eq!(warning("RAFTKV_API_PORT", "tcp://10.96.0.7:7420"), None);
    }

    #[test]
    fn misspelled_names_and_wrong_values_are_refused() {
        for (name, text, expected) in [
            ("RAFTKV_LOGING_LEVEL", "debug", "did you mean RAFTKV_LOGGING_LEVEL"),
            ("raftkv_logging_level", "debug", "did you mean RAFTKV_LOGGING_LEVEL"),
            ("RAFTKV_RESOURCES_MEMORY", "512", "did you mean RAFTKV_RESOURCES_MEMORY_MIB"),
            ("RAFTKV_RESOURCES_MEMORY_MIB", "1 gig", "RAFTKV_RESOURCES_MEMORY_MIB: \"1 gig\" is not a size"),
            ("RAFTKV_RESOURCES_DISK_RESERVE_MIB", "100kB", "less than 1 MiB"),
            ("RAFTKV_CLUSTER_LIMITS_LEASES_MAX", "5,000,000,000", "too large"),
            ("RAFTKV_CLUSTER_LEASE_READS", "maybe", "neither true nor false"),
            ("RAFTKV_CLUSTER_MEMBERS", "a,b", "NAME=HOST:PORT"),
            ("RAFTKV_API_NAMES", "https://kv:1", "without a scheme"),
        ] {
            let error = settings(SAMPLE, &[(name, text)], "n1").unwrap_err().to_string();
            assert!(error.contains(expected), "{name}: {error}");
        }
        for name in [
            "RAFTKV_RETENTION_DAYS",
            "RAFTKV_API",
            "RAFTKV_CA",
            "RAFTKV_BACKUP_TO",
            "RAFTKV_API_SERVICE_HOST",
            "RAFTKV_NODE_PORT_7420_UDP",
        ] {
            settings(SAMPLE, &[(name, "x")], "n1").unwrap();
        }
    }
}
