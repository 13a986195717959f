//! One page and its reader.

use std::cell::OnceCell;
use std::fs;
use std::ops::Range;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use tempfile::TempDir;

use crate::printed::is_as_shown;
use crate::server;

/// A fenced block: what its fence says, its lines, and where these stand in the page.
pub struct Block<'a> {
    pub fence: &'a str,
    pub body: String,
    pub lines: Range<usize>,
}

/// Does everything that the page says. Panics with all that is not as it says, or if it has more than
/// `lines_max` lines.
#[track_caller]
pub fn play(file: &str, lines_max: usize) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(file);
    let text = fs::read_to_string(&path).unwrap();
    let lines: Vec<&str> = text.lines().collect();
    assert!(lines.len() <= lines_max, "{file} has {} lines, and may have {lines_max}", lines.len());
    let reader = Reader::of(&text);
    let mut printed = None;
    let mut differing = Vec::new();
    for block in blocks(&lines) {
        let at = block.lines.start;
        match block.fence.split_once(' ').unwrap_or((block.fence, "")) {
            ("sh", "not-run") => printed = None,
            ("sh", code) => {
                let code = code.strip_prefix("exit-").map_or(0, |code| code.parse().unwrap());
                printed = Some(reader.run(&block.body, code, &format!("{file}:{at}")));
            }
            ("toml" | "sql" | "python" | "js" | "go" | "yaml", _) => reader.save(&block.body),
            ("text" | "json", _) => {
                if let Some(printed) =
                    printed.take().filter(|printed| !is_as_shown(&block.body, printed))
                {
                    differing.push((block, printed));
                }
            }
            ("rust" | "ini", _) => {}
            (other, _) => panic!("{file}:{at}: the test does not know what ```{other} means"),
        }
    }
    if std::env::var_os("DOTFILL_RECORD_GUIDE").is_some() {
        return rewrite(&path, &lines, &differing);
    }
    let told = differing.iter().map(|(block, printed)| {
        format!(
            "{file}:{}: shows\n{}and its commands print\n{printed}",
            block.lines.start, block.body
        )
    });
    assert!(differing.is_empty(), "{}", told.collect::<Vec<_>>().join("\n"));
}

pub fn blocks<'a>(lines: &[&'a str]) -> Vec<Block<'a>> {
    let fences: Vec<usize> = (0..lines.len()).filter(|&n| lines[n].starts_with("```")).collect();
    let block = |pair: &[usize; 2]| {
        let lines_of = pair[0] + 1..pair[1];
        let body = lines[lines_of.clone()].iter().map(|line| format!("{line}\n")).collect();
        Block { fence: &lines[pair[0]][3..], body, lines: lines_of }
    };
    fences.as_chunks::<2>().0.iter().map(block).collect()
}

fn rewrite(path: &Path, lines: &[&str], differing: &[(Block<'_>, String)]) {
    let mut lines: Vec<String> = lines.iter().map(|&line| line.to_owned()).collect();
    for (block, printed) in differing.iter().rev() {
        lines.splice(block.lines.clone(), printed.trim_end().lines().map(str::to_owned));
    }
    fs::write(path, lines.join("\n") + "\n").unwrap();
}

/// Somebody in an empty folder beside a clone of dotfill, who has it installed.
pub struct Reader {
    folder: PathBuf,
    path: String,
    server: OnceCell<String>,
    _home: TempDir,
}

impl Reader {
    pub fn of(page: &str) -> Self {
        let imports = ["import dotfill", "dotfill.django", "django-admin", "import numpy"];
        let needs_packages = imports.iter().any(|line| page.contains(line));
        let home = TempDir::new().unwrap();
        let (folder, programs) = (home.path().join("try"), home.path().join("bin"));
        fs::create_dir(&folder).unwrap();
        fs::create_dir(&programs).unwrap();
        symlink(env!("CARGO_BIN_EXE_dotfill"), programs.join("dotfill")).unwrap();
        symlink(env!("CARGO_MANIFEST_DIR"), home.path().join("dotfill")).unwrap();
        fs::create_dir(home.path().join("node_modules")).unwrap();
        let package = home.path().join("node_modules/dotfill");
        symlink(concat!(env!("CARGO_MANIFEST_DIR"), "/src/packages/node"), package).unwrap();
        let mut path = format!("{}:{}", programs.display(), std::env::var("PATH").unwrap());
        if needs_packages {
            let tool = concat!(env!("CARGO_MANIFEST_DIR"), "/tools/recipes");
            let output = Command::new(tool).output().unwrap();
            assert!(output.status.success(), "{output:?}");
            path = format!("{}:{path}", String::from_utf8(output.stdout).unwrap().trim_end());
        }
        Self { folder, path, server: OnceCell::new(), _home: home }
    }

    /// Saves a block whose first line is a comment with a file name; other blocks are ignored.
    pub fn save(&self, body: &str) {
        let first = body.lines().next().unwrap_or_default();
        let name = ["# ", "-- ", "// "].iter().find_map(|comment| first.strip_prefix(comment));
        if let Some(name) = name.filter(|name| name.contains('.') && !name.contains(' ')) {
            let path = self.folder.join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, body).unwrap();
        }
    }

    /// The URL of a database on a server that is started when a page first needs one.
    fn server(&self) -> &str {
        self.server.get_or_init(|| server::shared().database().0)
    }

    /// Runs a block; what it has printed, with its errors if it had to fail.
    fn run(&self, commands: &str, code: i32, at: &str) -> String {
        self.try_to_run(commands, code).unwrap_or_else(|failure| panic!("{at}: {failure}"))
    }

    pub fn try_to_run(&self, commands: &str, code: i32) -> Result<String, String> {
        let output = Command::new("sh")
            .args(["-ec", commands])
            .current_dir(&self.folder)
            .env("PATH", &self.path)
            .envs(commands.contains("DATABASE_URL").then(|| ("DATABASE_URL", self.server())))
            .stdin(Stdio::null())
            .output()
            .unwrap();
        let [stdout, stderr] =
            [&output.stdout, &output.stderr].map(|text| String::from_utf8_lossy(text).into_owned());
        if output.status.code() != Some(code) {
            return Err(format!("{}, not {code}: {commands}\n{stdout}{stderr}", output.status));
        }
        Ok(if code == 0 { stdout } else { stdout + &stderr })
    }
}
