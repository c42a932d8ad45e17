//! `raftkv man`: writes the manual pages, which are generated from the help texts.

use crate::commands::Failure;
use anyhow::Context;
use clap_mangen::Man;
use clap_mangen::roff::{Roff, roman};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

#[derive(clap::Args)]
#[command(after_help = "Example:\n  raftkv man ~/.local/share/man/man1 && man raftkv-start")]
pub(crate) struct Arguments {
    /// The directory for the pages; created if it does not exist
    dir: PathBuf,
}

pub(crate) fn run(arguments: &Arguments, command: clap::Command) -> Result<(), Failure> {
    let dir = &arguments.dir;
    let mut command = command.disable_help_subcommand(true);
    command.build();
    let written = fs::create_dir_all(dir).and_then(|()| write_pages(&command, dir));
    Ok(written.with_context(|| format!("cannot write the pages to {}", dir.display()))?)
}

/// Writes the pages of a command and of its subcommands.
fn write_pages(command: &clap::Command, dir: &Path) -> io::Result<()> {
    for subcommand in command.get_subcommands() {
        write_pages(subcommand, dir)?;
    }
    let man = Man::new(command.clone());
    fs::write(dir.join(man.get_filename()), page(&man, command)?)
}

/// Renders the generator's default page, but preserves the line breaks of the example.
fn page(man: &Man, command: &clap::Command) -> io::Result<Vec<u8>> {
    let mut page = Vec::new();
    man.render_title(&mut page)?;
    man.render_name_section(&mut page)?;
    man.render_synopsis_section(&mut page)?;
    man.render_description_section(&mut page)?;
    man.render_options_section(&mut page)?;
    if command.has_subcommands() {
        man.render_subcommands_section(&mut page)?;
    }
    let help = command.get_after_help().map(ToString::to_string);
    if let Some(example) = help.as_deref().and_then(|help| help.strip_prefix("Example:\n")) {
        let mut section = Roff::new();
        section.control("SH", ["EXAMPLE"]).control("nf", []).text([roman(example)]).control("fi", []);
        section.to_writer(&mut page)?;
    }
    Ok(page)
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Command;

    #[test]
    fn every_command_has_a_page_and_examples_keep_their_lines() {
        let dir = tempfile::tempdir().expect("a temporary directory can be made");
        let start = Command::new("start").about("Run").after_help("Example:\n  kv start --dir a\n  kv start --dir b");
        run(&Arguments { dir: dir.path().join("man1") }, Command::new("kv").subcommand(start))
            .expect("the pages are written");
        assert!(dir.path().join("man1/kv.1").exists());
        let page = fs::read_to_string(dir.path().join("man1/kv-start.1")).expect("the command has a page");
        assert!(page.contains(".SH EXAMPLE\n.nf\n  kv start \\-\\-dir a\n  kv start \\-\\-dir b\n.fi\n"), "{page}");
    }
}
