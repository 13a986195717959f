//! How often a node reads and writes reports. Every report goes to every node, so the intervals
//! grow with the fleet.

use std::time::Duration;

/// The intervals of one fleet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Cadence {
    peers: u32,
}

impl Cadence {
    /// The intervals for this number of nodes.
    pub fn of(nodes: usize) -> Self {
        Self { peers: u32::try_from(nodes.saturating_sub(1)).unwrap_or(u32::MAX) }
    }

    /// Whether the fleet is so small that reports can afford to fill every cell of their row.
    pub fn fills_all_cells(self) -> bool {
        self.peers <= 3
    }

    /// The time that a loop adds to its interval if it reads all reports.
    pub fn reading_delay(self) -> Duration {
        (Duration::from_millis(5) * self.peers).min(Duration::from_secs(30))
    }

    /// The same for a node that has carried out the order.
    pub fn resting_delay(self) -> Duration {
        Duration::from_secs(1) + self.reading_delay() * 2
    }

    /// The interval of news that no gate waits for: progress, digests and reasons for waiting.
    pub fn minor_news(self) -> Duration {
        (Duration::from_secs(2) * self.peers).clamp(Duration::from_secs(3), Duration::from_mins(5))
    }

    /// The same for a node that is working on an order, and has already said why that takes long.
    pub fn interim_news(self) -> Duration {
        let factor = if self.fills_all_cells() { 1 } else { 4 };
        (self.minor_news() * factor).min(Duration::from_mins(5))
    }

    /// How long the application must not have written before a node renews its digests. Those of a
    /// shorter pause would be outdated before the other nodes have reported theirs.
    pub fn quiet_before_digests(self) -> Duration {
        if self.fills_all_cells() { Duration::ZERO } else { self.grace() }
    }

    /// The interval at which a node without work reads a database that seems unchanged.
    pub fn idle_poll(self) -> Duration {
        Duration::from_secs(3) + self.reading_delay() * 3
    }

    /// Work that takes less than this is reported only when it is done.
    pub fn grace(self) -> Duration {
        self.minor_news().min(Duration::from_secs(30))
    }
}
