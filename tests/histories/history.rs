//! The steps of a history, and the generator that draws them from a seed.
//!
//! Every sequence of steps is valid: a step that is out of place does nothing. So any step can be left out.

use crate::form::{Form, Key};

/// The numbers of the replicas that run dotfill from the start.
pub const SERVERS: [usize; 2] = [0, 1];
/// The replica that has an old client and no dotfill, until it joins.
pub const LAPTOP: usize = 2;
/// The objects `1..=OBJECTS` exist at the start, with the elements `p` and `q`.
pub const OBJECTS: Key = 5;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Storage {
    CrSqlite,
    /// As on Corrosion: the application has created the tables of adds and removes, dotfill has no extension to
    /// create others, and servers write with `recursive_triggers`.
    CrSqliteWithTwoTables,
    Plain,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Steering {
    /// `run`, `ack` and `advance` on each replica.
    Commands,
    /// The same, with `run --follow` between the steps.
    Followers,
    /// `dotfill fleet`, with a service on each replica.
    Orders,
}

#[derive(Clone, Copy, Debug)]
pub struct Setup {
    pub storage: Storage,
    pub steering: Steering,
    pub form: Form,
    /// The value of `old_writes`.
    pub policy: &'static str,
}

/// The statement with which a client saves an object's row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Save {
    Update,
    Upsert,
    Replace,
}

/// The forms that a client writes. Until the rollout allows new clients, every client is an old one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Client {
    Old(Save),
    /// Writes both forms, and only the new one if that is refused.
    New,
    /// Writes only the new form, even where it should write both.
    Careless,
}

/// One transaction. A number chooses among the possible elements or lists.
#[derive(Clone, Copy, Debug)]
pub enum Edit {
    /// Adds an element that no object has had. Creates the object if it is missing.
    Add(Client),
    /// Adds an element that this key has had before.
    AddAgain(Client, usize),
    Remove(Client, usize),
    /// Saves a list that the client has read earlier.
    SaveStale(usize),
    /// Changes another column, and saves the list unchanged.
    Rename(Save),
    Clear(Save),
    Delete,
    ChangeKey,
}

#[derive(Clone, Copy, Debug)]
pub enum Step {
    Write(usize, Key, Edit),
    /// The first replica sends all its records to the second.
    Send(usize, usize),
    /// A server's latest transaction overtakes its earlier ones on the way to the other server.
    SendLatest(usize),
    /// The laptop's sync layer passes a list to `admit` on a server, instead of merging it.
    Admit(usize, Key),
    Run(usize),
    /// This server enters the next mode. If it is ahead, the other one does.
    Advance(usize),
    Canary(Key),
    Percent(u8),
    KeepGuards,
    /// All servers go back by one mode.
    Back,
    /// All servers roll the whole migration back.
    RollBack,
    /// The operator replays or drops what waits in a server's quarantine.
    Decide(usize),
    JoinByRun,
    JoinByDeltas,
    Close,
    Forget,
    /// The fleet exchanges everything, and its sets are judged.
    Settle,
}

/// Draws the steps of one rollout. The remainders of `seed` choose the detours, so a few seeds take all of them.
pub fn draw_steps(seed: usize) -> Vec<Step> {
    let mut draw = Generator { state: seed as u64, steps: Vec::new() };
    draw.push_phase(&[Step::Run(0), Step::Run(1)], 4);
    draw.push_advance(2);
    draw.push_advance(30);
    if seed % 5 == 2 {
        draw.push_phase(&[Step::Back, Step::RollBack], 4);
        draw.push_advance(2);
        draw.push_advance(10);
    }
    if seed % 5 < 2 || draw.below(4) == 0 {
        let canary = Step::Canary(draw.pick_key());
        let share = draw.pick(&[canary, Step::Percent(50), Step::Percent(90)]);
        draw.push_phase(&[share], 20);
        if seed % 5 == 1 {
            draw.push_phase(&[Step::KeepGuards], 15);
        }
    }
    draw.push_advance(8);
    draw.push_phase(&[Step::Settle], 45);
    if seed % 5 == 3 {
        draw.push_phase(&[Step::Back], 15);
        draw.push_advance(10);
    }
    match seed % 7 {
        0 => draw.push_phase(&[Step::JoinByRun], 20),
        1 => draw.push_phase(&[Step::JoinByDeltas], 20),
        _ => {}
    }
    draw.push_advance(30);
    if seed % 7 == 2 || seed % 7 == 4 {
        draw.push_phase(&[Step::JoinByDeltas], 20);
    }
    draw.push_phase(&[Step::Close], 20);
    draw.push_phase(&[Step::Forget], 20);
    draw.steps
}

struct Generator {
    state: u64,
    steps: Vec<Step>,
}

impl Generator {
    fn below(&mut self, bound: usize) -> usize {
        self.state = xxhash_rust::xxh3::xxh3_64(&self.state.to_le_bytes());
        usize::try_from(self.state % bound as u64).unwrap()
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len())]
    }

    /// Low keys get most writes, so that those conflict. The last key begins without an object.
    fn pick_key(&mut self) -> Key {
        self.pick(&[1, 1, 1, 2, 2, 2, 3, 3, 4, 5, OBJECTS + 1])
    }

    fn push_advance(&mut self, traffic: usize) {
        let first = self.pick(&SERVERS);
        self.push_phase(&[Step::Advance(first), Step::Advance(1 - first)], traffic);
    }

    fn push_phase(&mut self, commands: &[Step], traffic: usize) {
        for command in commands {
            self.steps.push(*command);
            let between = self.pick(&[0, 4, 10]);
            self.push_traffic(between.min(traffic));
        }
        self.push_traffic(traffic);
    }

    fn push_traffic(&mut self, count: usize) {
        for _ in 0..count {
            let (node, server, key) = (self.below(3), self.pick(&SERVERS), self.pick_key());
            let step = match self.below(50) {
                0..32 => Step::Write(node, key, self.draw_edit(key)),
                32..43 => Step::Send(node, (node + 1 + self.below(2)) % 3),
                43..46 => Step::SendLatest(server),
                46..48 => Step::Admit(server, key),
                48 => Step::Run(server),
                _ => Step::Decide(server),
            };
            self.steps.push(step);
        }
    }

    /// Objects with an even key are never deleted, so their sets last through the whole rollout.
    fn draw_edit(&mut self, key: Key) -> Edit {
        let save = self.pick(&[Save::Update, Save::Update, Save::Upsert, Save::Replace]);
        let client = self.pick(&[Client::Old(save), Client::New, Client::New]);
        let choice = self.below(60);
        match self.below(if key.is_multiple_of(2) { 27 } else { 32 }) {
            0..10 => Edit::Add(client),
            10..13 => Edit::AddAgain(client, choice),
            13..20 => Edit::Remove(client, choice),
            20..22 => Edit::SaveStale(choice),
            22..25 => Edit::Rename(self.pick(&[save, Save::Replace])),
            25 => Edit::Clear(self.pick(&[save, Save::Replace])),
            26 => Edit::Add(Client::Careless),
            27 => Edit::ChangeKey,
            _ => Edit::Delete,
        }
    }
}
