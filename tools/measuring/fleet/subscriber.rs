//! A subscription to an agent, as an application keeps one: the rows of a query, and their changes.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::sync::mpsc::{Receiver, Sender, TryRecvError, channel};

use serde_json::Value;

use crate::api::API_PORT;
use crate::failed::{Outcome, fail};
use crate::network::Host;

/// What a subscription has been told so far.
pub struct Subscriber {
    events: Receiver<Outcome<Value>>,
    /// The cells of each row, by the agent's number for it.
    rows: BTreeMap<i64, Value>,
}

impl Subscriber {
    /// Subscribes to `sql` on a thread of its own, which ends with the agent.
    pub fn start(host: Host, sql: String) -> Self {
        let (sender, events) = channel();
        std::thread::spawn(move || {
            if let Err(error) = listen(&host, &sql, &sender) {
                // The subscriber may be gone.
                drop(sender.send(Err(error)));
            }
        });
        Self { events, rows: BTreeMap::new() }
    }

    /// Returns the cells of each row, after all events that have arrived.
    pub fn rows(&mut self) -> Outcome<impl Iterator<Item = &Value>> {
        loop {
            match self.events.try_recv() {
                Ok(event) => self.apply(&event?)?,
                Err(TryRecvError::Empty) => return Ok(self.rows.values()),
                Err(TryRecvError::Disconnected) => return fail("the subscription has ended"),
            }
        }
    }

    fn apply(&mut self, event: &Value) -> Outcome<()> {
        let row = &event["row"];
        let change = &event["change"];
        if let Some(error) = event["error"].as_str() {
            return fail(format!("the subscription failed: {error}"));
        }
        if let Some(number) = row[0].as_i64() {
            self.rows.insert(number, row[1].clone());
        } else if let Some(number) = change[1].as_i64() {
            self.rows.remove(&number);
            if change[0] != "delete" {
                self.rows.insert(number, change[2].clone());
            }
        }
        Ok(())
    }
}

fn listen(host: &Host, sql: &str, events: &Sender<Outcome<Value>>) -> Outcome<()> {
    host.enter()?;
    let url = format!("http://{}/v1/subscriptions", host.local_address(API_PORT));
    let request = ureq::post(&url).header("content-type", "application/json");
    let body = request.send(Value::from(sql).to_string())?.into_body();
    for line in BufReader::new(body.into_reader()).lines() {
        if events.send(Ok(serde_json::from_str(&line?)?)).is_err() {
            break;
        }
    }
    Ok(())
}
