//! Writes key-value pairs in the formats that `export` supports. `import` reads each of them back
//! unchanged.

mod csv;
mod env;

use crate::failure::Failure;
use clap::ValueEnum;
use client::KeyValue;
use protocol::formats::{self, Parts};

/// A format that `export` writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, ValueEnum)]
pub(crate) enum ExportFormat {
    #[default]
    Ndjson,
    Csv,
    Env,
}

/// Converts key-value pairs to text.
pub(crate) struct Encoder {
    format: ExportFormat,
    text: Vec<u8>,
    env: env::Notes,
    csv_warning: Option<String>,
}

impl Encoder {
    pub(crate) fn new(format: ExportFormat) -> Encoder {
        let text = if format == ExportFormat::Csv { csv::HEADER.into() } else { Vec::new() };
        Encoder { format, text, env: env::Notes::default(), csv_warning: None }
    }

    /// Adds a key-value pair, and passes the text that is ready to `write`.
    pub(crate) fn add(
        &mut self,
        kv: &KeyValue,
        write: impl FnOnce(&[u8]) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        match self.format {
            ExportFormat::Ndjson => {
                formats::write_line(&mut self.text, kv, Parts::KeyAndValue).expect("writing to a vector cannot fail");
            }
            ExportFormat::Csv => csv::append(&mut self.text, kv, &mut self.csv_warning),
            // A later pair may be rejected, and a program must not start with half of its settings.
            ExportFormat::Env => return env::append(&mut self.text, kv, &mut self.env),
        }
        write(&self.text)?;
        self.text.clear();
        Ok(())
    }

    /// Returns the rest of the text, and the warnings about it.
    pub(crate) fn finish(self) -> (Vec<u8>, Vec<String>) {
        (self.text, self.env.warnings().into_iter().chain(self.csv_warning).collect())
    }
}

#[cfg(test)]
mod tests;
