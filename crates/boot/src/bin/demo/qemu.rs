//! One QEMU process, with its monitor and its serial console.

use crate::Result;
use crate::wait::{self, WAIT_TIMEOUT, ensure};
use std::fs::{self, File};
use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::{Child, Command, Stdio};

/// The memory of every machine.
pub const MEMORY_MIB: u32 = 32;

/// A running QEMU process. Dropping it powers off the machine.
pub struct Qemu {
    name: String,
    child: Child,
    /// The length of the console at the last reset.
    console_start: usize,
}

impl Qemu {
    /// Starts the image. `devices` are further options, separated by spaces.
    pub fn boot(name: &str, image: &Path, command_line: &str, devices: &str) -> Result<Qemu> {
        let options = format!(
            "-machine pc -accel tcg -cpu max -m {MEMORY_MIB} -vga std -serial file:{name}.console {devices} -kernel"
        );
        let image = image.to_str().ok_or("the path of the image is not UTF-8")?;
        File::create(format!("{name}.console"))?;
        Qemu::start(name, options.split_whitespace().chain([image, "-append", command_line]))
    }

    /// Starts QEMU, and waits until its monitor responds.
    pub fn start<'a>(name: &str, options: impl Iterator<Item = &'a str>) -> Result<Qemu> {
        // The kernel kills QEMU even if this program is killed.
        let child = Command::new("setpriv")
            .args(["--pdeathsig", "KILL", "qemu-system-x86_64", "-nodefaults", "-display", "none"])
            .args(["-monitor", &format!("unix:{name}.monitor,server=on,wait=off")])
            .args(options)
            .stdin(Stdio::null())
            .stderr(File::create(format!("{name}.errors"))?)
            .spawn()
            .map_err(|error| format!("cannot start setpriv, a part of util-linux: {error}"))?;
        let mut qemu = Qemu { name: name.into(), child, console_start: 0 };
        let exit = wait::until(name, || match qemu.child.try_wait()? {
            Some(status) => Ok(Some(status)),
            None => qemu.monitor("info status").map(|_| None),
        })?;
        let errors = fs::read_to_string(format!("{name}.errors"))?;
        ensure(exit.is_none(), format!("QEMU exited: {errors}If it is missing, run: scripts/setup qemu"))?;
        Ok(qemu)
    }

    /// Runs a monitor command, and returns its output.
    pub fn monitor(&self, command: &str) -> Result<String> {
        let mut stream = UnixStream::connect(format!("{}.monitor", self.name))?;
        stream.set_read_timeout(Some(WAIT_TIMEOUT))?;
        read_to_prompt(&mut stream)?;
        stream.write_all(format!("{command}\n").as_bytes())?;
        read_to_prompt(&mut stream)
    }

    /// Presses the reset button, and holds it until [`Qemu::release`].
    pub fn reset(&mut self) -> Result {
        self.monitor("stop")?;
        // A stopped QEMU reads no frames while its link is up, and its full socket blocks the hub.
        self.monitor("set_link net off")?;
        self.monitor("system_reset")?;
        self.console_start += self.console()?.len();
        Ok(())
    }

    /// Lets the machine start after a reset.
    pub fn release(&self) -> Result {
        self.monitor("set_link net on")?;
        self.monitor("cont").map(drop)
    }

    /// Waits for a line with `text` on the serial console since the last reset, and returns it.
    pub fn line(&self, text: &str) -> Result<String> {
        wait::until(&format!("`{text}` on the console of {}", self.name), || {
            let console = self.console()?;
            let line = console.split_inclusive('\n').find(|line| line.ends_with('\n') && line.contains(text));
            Ok(line.ok_or_else(|| format!("it shows\n{console}"))?.trim_end().to_owned())
        })
    }

    /// Waits for a line like [`Qemu::line`], and prints it too.
    pub fn show(&self, text: &str) -> Result<String> {
        let line = self.line(text)?;
        println!("   {}: {line}", self.name);
        Ok(line)
    }

    /// Returns the text in the top row of the VGA screen.
    pub fn top_row(&self) -> Result<String> {
        self.monitor("pmemsave 0xb8000 160 \"screen\"")?;
        let row: String = fs::read("screen")?.into_iter().step_by(2).map(char::from).collect();
        Ok(row.trim_end().to_owned())
    }

    fn console(&self) -> Result<String> {
        Ok(fs::read_to_string(format!("{}.console", self.name))?.split_off(self.console_start))
    }
}

impl Drop for Qemu {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Returns the options that attach a file as a virtio disk.
pub fn drive(file: &str) -> String {
    format!("-drive file={file},format=raw,if=virtio")
}

fn read_to_prompt(stream: &mut UnixStream) -> Result<String> {
    let (mut output, mut buffer) = (Vec::new(), [0; 4096]);
    while !output.ends_with(b"(qemu) ") {
        let count = stream.read(&mut buffer)?;
        ensure(count > 0, "QEMU closed its monitor")?;
        output.extend_from_slice(&buffer[..count]);
    }
    Ok(String::from_utf8_lossy(&output).into_owned())
}
