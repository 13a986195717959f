//! What people and their programs see of a job: a page, numbers for Prometheus, and an event for each change of phase.

mod events;
mod metrics;
mod page;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use events::Events;
use parking_lot::Mutex;
use serde_json::json;
use tiny_http::{Header, Method, Request, Response, Server};

use super::outcome::{Ending, Outcome};
use super::progress::Show;
use super::{Context, Failure};
use crate::error::Result;
use crate::migration::Migration;
use crate::monitor::{Monitor, Progress, Stage};
use crate::plan::PlanOptions;
use crate::watch::status::StatusReader;
use crate::{plan, threads};

/// Runs `report`.
pub fn report(context: &Context) -> Result<Outcome, Failure> {
    let id = context.id()?;
    let stories = page::read(&context.db, Some(&id))?;
    if stories.is_empty() {
        return Err(context.unknown(&id));
    }
    let html = page::draw(&stories, false);
    context.tell_file(&Ending::done(&id), &json!({ "html": html }), &html)
}

/// What `plan` says of a migration that is new to the database, if somebody may look on: it is compared with what comes
/// to pass.
pub fn estimate(migration: &Migration, context: &Context) -> Option<String> {
    let db = &context.db;
    context.get::<SocketAddr>("listen")?;
    let is_new = StatusReader::open(db).ok()?.one(migration.id.as_str()).ok()?.is_none();
    // What does not fit is said when the job begins.
    let plan = is_new.then(|| plan::plan(db, migration, &PlanOptions::default()).ok()).flatten()?;
    serde_json::to_string(&page::Estimate::of(&plan)).ok()
}

/// Does `work` on one migration of the database, or on all, and lets others look on: at `--listen`, and by
/// `--on-event`.
pub fn beside<T>(
    id: Option<&str>,
    context: &Context,
    work: impl FnOnce(&dyn Monitor) -> Result<T>,
) -> Result<T, Failure> {
    let db = &context.db;
    context.watch(|show| {
        let server = context.get("listen").map(listen).transpose()?;
        let program = context.get::<PathBuf>("on-event");
        let events = program.map(|program| Events::begin(&program, db, id));
        let watcher = Watcher { db, id, show, jobs: Mutex::default(), events: events.transpose()? };
        let done = std::thread::scope(|scope| {
            let _end = server.as_ref().map(End);
            if let Some(server) = &server {
                threads::spawn(scope, || {
                    server.incoming_requests().for_each(|request| watcher.answer(request));
                })?;
            }
            work(&watcher).map_err(Failure::from)
        });
        if let Some(events) = watcher.events {
            events.end(done.as_ref().err());
        }
        done
    })
}

fn listen(address: SocketAddr) -> Result<Server, Failure> {
    Server::http(address).map_err(|error| {
        Failure::refused(format!(
            "cannot listen at {address}: {error}; give another address with --listen"
        ))
    })
}

/// Ends a server when the job is over.
struct End<'s>(&'s Server);

impl Drop for End<'_> {
    fn drop(&mut self) {
        self.0.unblock();
    }
}

/// Remembers what the jobs report, for whoever asks.
struct Watcher<'w> {
    db: &'w Path,
    id: Option<&'w str>,
    show: &'w Show,
    jobs: Mutex<BTreeMap<String, Progress>>,
    events: Option<Events>,
}

impl Watcher<'_> {
    fn answer(&self, request: Request) {
        let read = || match (request.method(), request.url()) {
            (Method::Get, "/") => {
                let page = page::draw(&page::read(self.db, self.id)?, true);
                Ok((page, 200, "text/html; charset=utf-8"))
            }
            (Method::Get, "/metrics") => {
                let jobs = self.jobs.lock().clone();
                Ok((metrics::read(self.db, self.id, &jobs)?, 200, metrics::CONTENT_TYPE))
            }
            _ => Ok(("there are / and /metrics\n".to_owned(), 404, "text/plain; charset=UTF-8")),
        };
        let (text, status, kind) =
            read().unwrap_or_else(|failure: Failure| (failure.message, 503, "text/plain"));
        let response = Response::from_string(text).with_status_code(status);
        let header = Header::from_bytes("Content-Type", kind);
        // Who asks may have gone away.
        let _ = request.respond(header.into_iter().fold(response, Response::with_header));
    }
}

impl Monitor for Watcher<'_> {
    fn progress(&self, progress: &Progress) {
        let before = self.jobs.lock().insert(progress.migration.clone(), progress.clone());
        let stage = before.map_or(Stage::Preparing, |before| before.phase);
        if let Some(events) = self.events.as_ref().filter(|_| stage != progress.phase) {
            events.look();
        }
        self.show.progress(progress);
    }

    fn note(&self, message: &str) {
        self.show.note(message);
    }

    fn warn(&self, message: &str) {
        self.show.warn(message);
    }
}
