//! Runs the programs that read and write foreign formats.

use std::fs::File;
use std::io::{self, Read, Seek};
use std::process::{Child, ChildStdout, Command, Stdio};

use super::format::Compression;

/// A running program, which is killed when this is dropped.
pub struct Program {
    name: &'static str,
    pub child: Child,
    messages: File,
}

impl Program {
    /// Starts the program `name`, which comes with the Debian package `package`.
    pub fn start(mut command: Command, (name, package): (&'static str, &str)) -> io::Result<Self> {
        let messages = tempfile::tempfile()?;
        let child = command.stderr(messages.try_clone()?).spawn().map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => {
                io::Error::other(format!("{name} is required: install the package {package}"))
            }
            _ => io::Error::other(format!("cannot start {name}: {error}")),
        })?;
        Ok(Self { name, child, messages })
    }

    /// Waits for the program to exit with one of the accepted codes.
    pub fn finish(&mut self, accepted: &[i32]) -> io::Result<()> {
        let status = self.child.wait()?;
        match status.code() {
            Some(code) if accepted.contains(&code) => Ok(()),
            _ => Err(self.failure(&status)),
        }
    }

    /// An error with the program's own error message, or else with `cause`.
    pub fn failure(&mut self, cause: &dyn std::fmt::Display) -> io::Error {
        let mut bytes = Vec::new();
        let _ = self.messages.rewind().and_then(|()| (&self.messages).take(4096).read_to_end(&mut bytes));
        match String::from_utf8_lossy(&bytes).lines().find(|line| !line.trim().is_empty()) {
            Some(line) => io::Error::other(line.to_owned()),
            None => io::Error::other(format!("{}: {cause}", self.name)),
        }
    }

    /// Its standard output, which has to be a pipe.
    pub(crate) fn into_output(mut self) -> io::Result<ProgramOutput> {
        let output = self.child.stdout.take().ok_or(io::ErrorKind::BrokenPipe)?;
        Ok(ProgramOutput { program: self, output, may_warn: true })
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// A program's output. Reading ends with an error if the program fails.
pub struct ProgramOutput {
    program: Program,
    output: ChildStdout,
    may_warn: bool,
}

impl Read for ProgramOutput {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self.output.read(buffer)? {
            0 if !buffer.is_empty() => {
                self.program.finish(&[0])?;
                match self.may_warn || self.program.messages.metadata()?.len() == 0 {
                    true => Ok(0),
                    false => Err(self.program.failure(&"it printed a warning")),
                }
            }
            count => Ok(count),
        }
    }
}

/// The decompressed contents of `input`.
pub fn decompress(compression: Compression, mut input: Box<dyn Read + Send>) -> io::Result<ProgramOutput> {
    let mut command = Command::new(compression.program().0);
    command.arg("-dc").stdin(Stdio::piped()).stdout(Stdio::piped());
    if compression == Compression::Zstd {
        command.arg("--long=31");
    }
    let mut program = Program::start(command, compression.program())?;
    let mut pipe = program.child.stdin.take().ok_or(io::ErrorKind::BrokenPipe)?;
    std::thread::spawn(move || {
        if io::copy(&mut input, &mut pipe).is_err() {
            // Make the program fail, even if the input ended between two compressed streams.
            let _ = io::Write::write_all(&mut pipe, b"the input could not be read");
        }
    });
    // bzip2 only warns of a stream that it skips.
    Ok(ProgramOutput { may_warn: compression != Compression::Bzip2, ..program.into_output()? })
}

/// A program that compresses its standard input to `output`.
pub fn compress(compression: Compression, output: File) -> io::Result<Program> {
    let mut command = Command::new(compression.program().0);
    command.arg("-c").stdin(Stdio::piped()).stdout(output);
    if matches!(compression, Compression::Xz | Compression::Zstd) {
        command.arg("-T0");
    }
    Program::start(command, compression.program())
}
