//! `.env` files that a shell can read without expanding or running anything.

use crate::failure::Failure;
use crate::formats::import::{WHOLE_FILE_BYTES_MAX, is_env_name};
use crate::output::{human_bytes, printable};
use client::KeyValue;

/// The maximum display width of a key in a message.
const KEY_WIDTH_MAX: usize = 60;
const OTHER_FORMATS: &str = "--format csv or --format ndjson, which can hold any keys, or a narrower --prefix";

/// The first key of each kind that deserves a warning.
#[derive(Default)]
pub(super) struct Notes {
    not_a_variable: Option<String>,
    leased: Option<String>,
    quoted: Option<String>,
}

impl Notes {
    pub(super) fn warnings(self) -> Vec<String> {
        let not_a_variable = self.not_a_variable.map(|key| {
            format!(
                "import can read this file, but a shell and kubectl cannot, because names such as {key} are not variable names; see --strip-prefix in raftkv-cli export --help"
            )
        });
        let leased = self
            .leased
            .map(|key| format!("a .env file records no leases, so keys such as {key} will not expire after an import"));
        let quoted = self.quoted.map(|key| {
            format!("values such as that of {key} need quotes, which a shell removes, but `docker run --env-file` and `kubectl --from-env-file` keep")
        });
        not_a_variable.into_iter().chain(leased).chain(quoted).collect()
    }
}

pub(super) fn append(text: &mut Vec<u8>, kv: &KeyValue, notes: &mut Notes) -> Result<(), Failure> {
    let shown = || printable(&kv.key, KEY_WIDTH_MAX);
    let rejected = |cause: String| Failure::usage(format!("nothing was exported: {cause}")).with_next(OTHER_FORMATS);
    let Some(name) = std::str::from_utf8(&kv.key).ok().filter(|name| is_env_name(name)) else {
        return Err(rejected(format!("the key {} cannot be a name in a .env file", shown())));
    };
    let Some(value) = std::str::from_utf8(&kv.value).ok().filter(|value| !value.contains('\0')) else {
        return Err(rejected(format!("the value of {} is not text, which a .env file requires", shown())));
    };
    if !is_variable(name) {
        // A shell would run `app/host=db` as a command. After `export`, it fails with an invalid name.
        text.extend(b"export ");
        notes.not_a_variable.get_or_insert_with(shown);
    }
    if kv.lease.is_some() {
        notes.leased.get_or_insert_with(shown);
    }
    let written = if needs_quotes(value) {
        notes.quoted.get_or_insert_with(shown);
        &quoted(value)
    } else {
        value
    };
    text.extend(format!("{name}={written}\n").bytes());
    if text.len() as u64 > WHOLE_FILE_BYTES_MAX {
        return Err(rejected(format!("a .env file is limited to {}", human_bytes(WHOLE_FILE_BYTES_MAX))));
    }
    Ok(())
}

fn is_variable(name: &str) -> bool {
    !name.starts_with(|first: char| first.is_ascii_digit())
        && name.chars().all(|it| it.is_ascii_alphanumeric() || it == '_')
}

fn needs_quotes(value: &str) -> bool {
    // At the start and after a colon, shells expand `~`, and zsh replaces `=ls` with the path of that program.
    // The dotenv libraries begin a comment at any `#`.
    !value.chars().all(|it| it.is_alphanumeric() || "_@%+=:,./-?*[]{}^!~".contains(it))
        || value.split(':').any(|part| part.starts_with(['=', '~']))
}

fn quoted(value: &str) -> String {
    // Docker Compose and the dotenv libraries understand double quotes, but not the shell's `'\''`.
    if value.contains('\'') && !value.contains(['"', '\\', '$', '`', '!', '\r']) {
        return format!("\"{value}\"");
    }
    // `import` reads CRLF as a line break, so that a file survives an editor on Windows.
    format!("'{}'", value.replace('\'', r"'\''").replace("\r\n", "\r''\n"))
}
