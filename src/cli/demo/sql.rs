//! The first part of `demo`: one SQL file, run beside a writing application in one transaction and by dotfill.

use std::io::IsTerminal;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use serde_json::{Value, json};

use super::checks::{Demo, INTERRUPTED, checks_json};
use crate::api::demo::shop::{BACKFILL, FILES, Shop, Trial, WRITE_INTERVAL};
use crate::cli::outcome::Outcome;
use crate::cli::{Failure, output, units};

const POLL_INTERVAL: Duration = Duration::from_millis(10);

impl Demo<'_> {
    /// Runs both trials and prints their comparison. Returns the measurements for `--json`, and the shop.
    pub(super) fn run_sql(&mut self, orders: u64, folder: &Path) -> Result<(Value, Shop), Failure> {
        let [file, _, db] = FILES;
        self.say(&format!("Creating a database with {} orders ..\n", units::count(orders)))?;
        let shop = Shop::create(folder, orders, &self.context.cancel)?;
        self.say(&format!(
            "\n== {file}\n{BACKFILL}\n\
             == Running it twice, while an application writes one row every {}\n  \
             in one transaction ..\n",
            units::duration(WRITE_INTERVAL)
        ))?;
        let plain = shop.beside_application(&shop.plain, || shop.run_plainly())?;
        self.say(&format!("  dotfill run {file} --db {db} --reversible ..\n\n"))?;
        let online = shop
            .beside_application(&shop.online, || self.dotfill(&shop, &["run", "--reversible"]))?;
        self.say(&comparison(&plain, &online))?;
        self.check("both databases have the same total for every order", shop.totals_are_equal()?)?;
        let kept = shop.writes_stored()? == online.waits.len();
        self.check("every write of the application was kept", kept)?;
        let is_equal = shop.equals_plain_file(online.waits.len())?;
        self.check("the new table is what the plain file gives after the same writes", is_equal)?;
        let checks = std::mem::take(&mut self.checks);
        let summary = |trial: &Trial| {
            json!({
                "seconds": trial.seconds,
                "wait_p50_seconds": trial.percentile(50),
                "wait_p99_seconds": trial.percentile(99),
                "wait_max_seconds": trial.percentile(100),
                "waits": trial.waits,
            })
        };
        let measured = json!({
            "rows": orders,
            "checks": checks_json(&checks),
            "plain": summary(&plain),
            "dotfill": summary(&online),
        });
        Ok((measured, shop))
    }

    /// Rolls the SQL file back beside the application. Returns the measurements for `--json`.
    pub(super) fn go_back(&mut self, shop: &Shop) -> Result<Value, Failure> {
        let [file, _, db] = FILES;
        self.say(&format!(
            "\n== The deploy of {file} is taken back, while the application keeps writing\n  \
             dotfill rollback {file} --db {db} ..\n"
        ))?;
        let (earlier, others) = (shop.writes_stored()?, std::mem::take(&mut self.checks));
        let trial = shop.beside_application(&shop.online, || self.dotfill(shop, &["rollback"]))?;
        let longest = trial.percentile(100);
        self.say(&format!(
            "  took {}; the longest wait of a write was {:.1} ms\n",
            units::seconds(trial.seconds),
            longest * 1000.0
        ))?;
        self.check(
            "the dropped table is back, with the values that the file had converted",
            shop.has_former_orders()?,
        )?;
        let kept = shop.writes_stored()? == earlier + trial.waits.len();
        self.check("every write since the migration was kept", kept)?;
        let checks = checks_json(&std::mem::replace(&mut self.checks, others));
        Ok(json!({ "checks": checks, "seconds": trial.seconds, "wait_max_seconds": longest }))
    }

    /// Starts a command for the SQL file as a process of its own, as it would be beside a real application.
    fn dotfill(&self, shop: &Shop, command: &[&str]) -> Result<(), Failure> {
        let verb = command[0];
        let failed = |error| Failure::failed(format!("cannot start `dotfill {verb}`: {error}"));
        let shows_bar = !self.context.is_quiet() && std::io::stderr().is_terminal();
        let mut child = Command::new(std::env::current_exe().map_err(failed)?)
            .args(command)
            .args((!shows_bar).then_some("--quiet"))
            .arg(Path::new(".").join(&shop.backfill))
            .arg("--db")
            .arg(Path::new(".").join(&shop.online))
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .spawn()
            .map_err(failed)?;
        loop {
            let status = child.try_wait().map_err(failed)?;
            if self.context.is_cancelled() {
                child.kill().and_then(|()| child.wait()).map_err(failed)?;
                return Err(Failure::new(Outcome::Stopped, INTERRUPTED));
            }
            match status {
                Some(status) if status.success() => return Ok(()),
                Some(status) => return Err(Failure::failed(format!("`dotfill {verb}`: {status}"))),
                None => std::thread::sleep(POLL_INTERVAL),
            }
        }
    }
}

fn comparison(plain: &Trial, online: &Trial) -> String {
    let row = |name: &str, trial: &Trial| {
        let wait = |percent| format!("{:.1} ms", trial.percentile(percent) * 1000.0);
        [name.to_owned(), units::seconds(trial.seconds), wait(50), wait(99), wait(100)]
    };
    let header = ["", "migration took", "writes waited: median", "p99", "longest"];
    let rows = [header.map(str::to_owned), row("one transaction", plain), row("dotfill", online)];
    output::table("  ", &rows, 1..5) + "\n"
}
