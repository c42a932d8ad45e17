//! `settings`: shows and changes the settings of the whole cluster.

use crate::connection::connect;
use crate::connection::globals::{Format, Globals};
use crate::failure::{Code, Failure, REPEAT};
use crate::output::{Output, print_result, print_stderr, table, write_table};
use clap::Subcommand;
use client::{Client, Error, Member};
use comfy_table::ColumnConstraint;
use futures_util::future::join_all;
use protocol::proto::control::SettingChange;
use protocol::proto::control::request::Kind as Control;
use protocol::proto::operations::{SettingValue, Settings};
use protocol::settings::Setting;
use std::io::{self, Write};
use std::time::Duration;

/// How long the command waits for a member to apply a change.
const APPLY_TIMEOUT: Duration = Duration::from_secs(2);

/// The subcommands of `settings`.
#[derive(Debug, Subcommand)]
pub(crate) enum SettingsCommand {
    /// List the settings with their values and sources
    ///
    /// The source is `cluster` for a value that was set with `settings set`. Otherwise the value comes
    /// from the leader's configuration file (`file`), or is the `default`.
    List,
    /// Print the value of a setting
    Get {
        /// The name of the setting
        name: String,
    },
    /// Set a value for all nodes, without a restart
    ///
    /// The value overrides the configuration files. It needs the role root.
    #[command(after_help = "Examples:
  raftkv-cli settings set quota_mib 8GiB
  raftkv-cli settings set compact_age 90m
  raftkv-cli settings set election_timeout_ms 3s")]
    Set {
        /// The name of the setting
        name: String,
        /// A size such as 8GiB or 8GB, a duration such as 90m, a number, true, false, or none
        #[arg(required = true, allow_negative_numbers = true)]
        value: Vec<String>,
    },
    /// Remove a value from the cluster, so that the configuration files apply again
    Unset {
        /// The name of the setting
        name: String,
    },
}

pub(crate) async fn run(command: SettingsCommand, globals: &Globals) -> Result<(), Failure> {
    match command {
        SettingsCommand::List => {
            let settings = read(&connect::client(globals)?).await?;
            let mut output = Output::escaping();
            output.write(|out| print_list(out, &settings, globals.output.unwrap_or(Format::Table)))?;
            output.finish()
        }
        SettingsCommand::Get { name } => {
            let setting = setting_named(&name)?;
            let value = value_of(&read(&connect::client(globals)?).await?, setting)?;
            print_result(globals, setting.show(value.in_effect()), &value.to_json(setting))
        }
        SettingsCommand::Set { name, value } => {
            let setting = setting_named(&name)?;
            // A value such as `8 GiB` may not have been quoted.
            let value = setting.parse(&value.join(" ")).map_err(Failure::usage)?;
            change(setting, Some(value), globals).await
        }
        SettingsCommand::Unset { name } => change(setting_named(&name)?, None, globals).await,
    }
}

/// Returns the settings of the leader. Without a leader, returns those of another node, because a
/// setting may be the reason for that.
pub(crate) async fn read(client: &Client) -> Result<Settings, Failure> {
    let (settings, is_from_leader) = client.settings().await.map_err(explain)?;
    if !is_from_leader {
        print_stderr(
            "warning: the leader does not respond, so the settings come from another node and may be outdated",
        );
    }
    Ok(settings)
}

/// Sends a change to the leader, and waits until the members have applied it.
pub(crate) async fn send(client: &Client, change: Control) -> Result<(), Failure> {
    if let Err(error) = client.control(change).await {
        if !matches!(error, Error::Unavailable { .. } | Error::TimedOut { .. } | Error::OutcomeUnknown { .. }) {
            return Err(explain(error));
        }
        // The leader may have lost its majority after it had accepted the change.
        let failure = Failure::from(error).with_next(REPEAT);
        return Err(Failure { code: Code::OutcomeUnknown, ..failure });
    }
    // This request is a linearizable read, so a member responds only when it has applied the change.
    let wait_for = async |member: Member| {
        let applied = tokio::time::timeout(APPLY_TIMEOUT, client.settings_at(&member.client_address)).await;
        (!matches!(applied, Ok(Ok(_)))).then_some(member.name)
    };
    let members = client.member_list().await.unwrap_or_default();
    for name in join_all(members.into_iter().map(wait_for)).await.into_iter().flatten() {
        print_stderr(&format!("warning: {name} does not respond; it applies the change when it has caught up"));
    }
    Ok(())
}

async fn change(setting: Setting, value: Option<u64>, globals: &Globals) -> Result<(), Failure> {
    let client = connect::client(globals)?;
    let before = value_of(&client.settings().await.map_err(explain)?.0, setting)?;
    send(&client, Control::ChangeSetting(SettingChange { id: setting.id(), value })).await?;
    let after = SettingValue { in_cluster: value, ..before };
    if setting == Setting::KeyBytesMax && after.in_effect() < before.in_effect() {
        print_stderr(
            "warning: requests cannot name existing keys that are longer, so clients that list such keys page by page may fail",
        );
    }
    let [old, new] =
        [before, after].map(|value| format!("{} ({})", setting.show(value.in_effect()), value.source(setting)));
    print_result(globals, format!("{setting}: {old} -> {new}"), &after.to_json(setting))
}

fn setting_named(name: &str) -> Result<Setting, Failure> {
    Setting::from_name(name).map_err(|cause| Failure::usage(cause).with_next("raftkv-cli settings list"))
}

fn value_of(settings: &Settings, setting: Setting) -> Result<SettingValue, Failure> {
    let missing =
        || Failure::usage(format!("the version of the nodes does not have {setting}")).with_next("upgrade the nodes");
    settings.value(setting).copied().ok_or_else(missing)
}

fn explain(error: Error) -> Failure {
    if let Error::Invalid { endpoint, cause, .. } = error {
        return Failure::usage(cause).at(endpoint).with_next("raftkv-cli settings list, to see the current values");
    }
    error.into()
}

fn print_list(out: &mut dyn Write, settings: &Settings, format: Format) -> io::Result<()> {
    let fields = |(setting, value): (Setting, &SettingValue)| {
        [setting.name(), &setting.show(value.in_effect()), value.source(setting), setting.description()]
            .map(str::to_owned)
    };
    match format {
        Format::Table => {
            let mut rows = table(&["NAME", "VALUE", "SOURCE", "DESCRIPTION"]);
            rows.add_rows(settings.known().map(fields));
            // Only the descriptions are wrapped, so that a name can be copied.
            rows.set_constraints([ColumnConstraint::ContentWidth; 3]);
            write_table(out, &rows)
        }
        Format::Plain => settings.known().try_for_each(|row| writeln!(out, "{}", fields(row).join("\t"))),
        Format::Json => settings.known().try_for_each(|(setting, value)| writeln!(out, "{}", value.to_json(setting))),
    }
}
