//! Builds `shim.c` and runs the binary with it.

use std::fs;
use std::io::{BufRead, BufReader, Read};
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::OnceLock;
use std::time::{Duration, Instant};

/// A command on these tables takes milliseconds.
const PATIENCE: Duration = Duration::from_mins(1);

/// What goes wrong, as `shim.c` names it.
#[derive(Clone, Copy, Debug)]
pub struct Fault {
    /// The number of the operation, from 1.
    pub at: usize,
    pub action: &'static str,
}

/// How a command ended.
#[derive(Debug)]
pub struct Ended {
    /// The exit code; `None` where it was killed.
    pub code: Option<i32>,
    pub stderr: String,
    /// A few lines: they wait in a pipe until it has ended.
    pub stdout: String,
    /// The operations that it made, as `NUMBER NAME PATH`.
    pub operations: Vec<String>,
}

/// The shared library; compiled once for each version of its source.
fn library() -> &'static Path {
    static LIBRARY: OnceLock<PathBuf> = OnceLock::new();
    LIBRARY.get_or_init(|| {
        let folder = Path::new(env!("CARGO_TARGET_TMPDIR"));
        let version = crc32fast::hash(include_bytes!("shim.c"));
        let shared = folder.join(format!("dotfill-faults-{version:08x}.so"));
        if shared.exists() {
            return shared;
        }
        let library = folder.join(format!("dotfill-faults-{}.tmp", std::process::id()));
        let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/faults/shim.c");
        let compiler = std::env::var_os("CC").unwrap_or_else(|| "cc".into());
        let output = Command::new(&compiler)
            .args(["-shared", "-fPIC", "-O1", "-Wall", "-Werror", "-o"])
            .args([&library, &source])
            .arg("-ldl")
            .output()
            .unwrap_or_else(|error| panic!("cannot start {}: {error}", compiler.display()));
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "cannot compile {}: {said}", source.display());
        // One name for all processes: the rename is atomic, and what is mapped stays.
        fs::rename(&library, &shared).unwrap();
        shared
    })
}

/// `dotfill ARGS..`, whose operations below `folder` are written to `log`.
fn watched(args: &[String], folder: &Path, log: &Path) -> Command {
    fs::write(log, "").unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_dotfill"));
    command
        .args(args)
        .env("LD_PRELOAD", library())
        .env("FAULT_FOLDER", folder)
        .env("FAULT_LOG", log)
        .env("NO_COLOR", "1")
        .env_remove("RUST_LOG")
        .stdin(Stdio::null())
        .stderr(Stdio::piped());
    command
}

/// Runs `dotfill ARGS..` to its end, with its standard output in a file below `folder`; what it did
/// there, as `NAME PATH`, in order.
#[track_caller]
pub fn operations(args: &[String], folder: &Path, stdout: &Path) -> Vec<String> {
    let log = folder.with_extension("log");
    let mut command = watched(args, folder, &log);
    let output = command.stdout(fs::File::create(stdout).unwrap()).output().unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{args:?}: {said}");
    let operations = fs::read_to_string(&log).unwrap();
    operations.lines().map(|line| line.split_once(' ').unwrap().1.to_owned()).collect()
}

/// An operation that changes a file, or makes its changes durable.
#[derive(Clone, Debug)]
pub struct Recorded {
    /// `pwrite`, `ftruncate`, `fsync` or `unlink`.
    pub name: String,
    pub path: PathBuf,
    /// Where the data are written; for `ftruncate` the new length.
    pub offset: usize,
    pub data: Vec<u8>,
}

/// Runs `dotfill ARGS..` to its end; what it did to the files below `folder`, with the data, in order.
#[track_caller]
pub fn record(args: &[String], folder: &Path) -> Vec<Recorded> {
    let data = folder.with_extension("data");
    let mut command = watched(args, folder, &folder.with_extension("log"));
    let output = command.env("FAULT_DATA", &data).output().unwrap();
    assert!(output.status.success(), "{args:?}: {}", String::from_utf8_lossy(&output.stderr));
    let (mut data, mut all) = (BufReader::new(fs::File::open(data).unwrap()), Vec::new());
    while let Some(line) = data.by_ref().lines().next() {
        let line = line.unwrap();
        let [name, offset, length, path] = line.splitn(4, ' ').collect::<Vec<_>>()[..] else {
            panic!("not an operation: {line}");
        };
        let mut bytes = vec![0; length.parse().unwrap()];
        data.read_exact(&mut bytes).unwrap();
        all.push(Recorded {
            name: name.to_owned(),
            path: path.into(),
            offset: offset.parse().unwrap(),
            data: bytes,
        });
    }
    all
}

/// Runs `dotfill ARGS..` to its end, with a fault of the operations below `folder`.
#[track_caller]
pub fn call(args: &[String], folder: &Path, fault: Option<Fault>) -> Ended {
    call_with(&[], args, folder, fault)
}

/// The same with further environment variables.
#[track_caller]
pub fn call_with(
    env: &[(&str, &str)],
    args: &[String],
    folder: &Path,
    fault: Option<Fault>,
) -> Ended {
    let log = folder.with_extension("log");
    let mut command = watched(args, folder, &log);
    command.envs(env.iter().copied()).stdout(Stdio::piped());
    if let Some(Fault { at, action }) = fault {
        command.env("FAULT_AT", at.to_string()).env("FAULT_ACTION", action);
    }
    let mut child = command.spawn().unwrap();
    let began = Instant::now();
    let status = loop {
        if let Some(status) = child.try_wait().unwrap() {
            break status;
        }
        if began.elapsed() > PATIENCE {
            child.kill().unwrap();
            child.wait().unwrap();
            panic!("it hangs: {args:?} with {fault:?}");
        }
        std::thread::sleep(Duration::from_millis(1));
    };
    let (mut stdout, mut stderr) = (String::new(), String::new());
    child.stdout.take().unwrap().read_to_string(&mut stdout).unwrap();
    child.stderr.take().unwrap().read_to_string(&mut stderr).unwrap();
    assert!(matches!(status.signal(), None | Some(9)), "{status}: {args:?} {fault:?}\n{stderr}");
    let operations = fs::read_to_string(&log).unwrap().lines().map(str::to_owned).collect();
    Ended { code: status.code(), stderr, stdout, operations }
}
