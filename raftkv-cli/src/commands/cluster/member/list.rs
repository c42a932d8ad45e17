//! `member list`: shows the members of the cluster.

use crate::connection::connect;
use crate::connection::globals::Format;
use crate::connection::globals::Globals;
use crate::failure::Failure;
use crate::output::{Output, table, write_table};
use client::Member;
use protocol::proto::operations::Settings;
use serde_json::json;
use std::io::{self, Write};

pub(super) async fn run(globals: &Globals) -> Result<(), Failure> {
    let client = connect::client(globals)?;
    let members = client.member_list().await?;
    // The members are listed even if the nodes are too old to have priorities.
    let settings = client.settings().await.map(|(settings, _)| settings).unwrap_or_default();
    let mut output = Output::escaping();
    output.write(|out| print(out, &members, &settings, globals.output.unwrap_or(Format::Table)))?;
    output.finish()
}

/// Priorities are shown only once an operator has set one, because scripts rely on the other columns.
fn print(out: &mut dyn Write, members: &[Member], settings: &Settings, format: Format) -> io::Result<()> {
    let fields = |member: &Member| {
        let Member { id, name, kind, peer_address, client_address, .. } = member.clone();
        [id.to_string(), name, kind, peer_address, client_address]
    };
    let has_priorities = members.iter().any(|member| settings.priorities.contains_key(&member.id));
    let priority = |member: &Member| has_priorities.then(|| settings.priority(member.id));
    match format {
        Format::Table => {
            let headers = ["ID", "NAME", "KIND", "PEER ADDRESS", "CLIENT ADDRESS", "PRIORITY"];
            let mut rows = table(&headers[..headers.len() - usize::from(!has_priorities)]);
            for member in members {
                let [id, name, kind, peer_address, client_address] = fields(member);
                let kind = if member.under_repair { format!("{kind}, under repair") } else { kind };
                let cells = [id, name, kind, peer_address, client_address].into_iter();
                rows.add_row(cells.chain(priority(member).map(|it| it.to_string())).collect::<Vec<_>>());
            }
            write_table(out, &rows)
        }
        Format::Plain => members.iter().try_for_each(|member| writeln!(out, "{}", fields(member).join("\t"))),
        Format::Json => members.iter().try_for_each(|member| {
            let Member { id, name, kind, peer_address, client_address, under_repair } = member;
            let mut object = json!({
                "id": id, "name": name, "kind": kind, "peer_address": peer_address, "client_address": client_address,
                "under_repair": under_repair
            });
            if let Some(priority) = priority(member) {
                object["priority"] = priority.into();
            }
            writeln!(out, "{object}")
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_forms_hold_all_fields() {
        let member = Member {
            id: 2,
            name: "n2".into(),
            peer_address: "10.0.0.2:7421".into(),
            client_address: "10.0.0.2:7420".into(),
            kind: "voter".into(),
            under_repair: false,
        };
        for format in [Format::Table, Format::Plain, Format::Json] {
            let mut out = Vec::new();
            print(&mut out, std::slice::from_ref(&member), &Settings::default(), format).unwrap();
            let text = String::from_utf8(out).unwrap();
            for field in ["2", "n2", "voter", "10.0.0.2:7421", "10.0.0.2:7420"] {
                assert!(text.contains(field), "{format:?} lacks {field}: {text}");
            }
        }
        let member = Member { kind: "learner".into(), under_repair: true, ..member };
        for (format, shown) in [(Format::Table, "learner, under repair"), (Format::Json, "\"under_repair\":true")] {
            let mut out = Vec::new();
            print(&mut out, std::slice::from_ref(&member), &Settings::default(), format).unwrap();
            let text = String::from_utf8(out).unwrap();
            assert!(text.contains(shown), "{text}");
        }
    }
}
