//! What the orders and reports of one migration cost, from `fleet start` to `fleet close`.
//!
//! The constants were measured on up to 20 Corrosion agents, which took one column and one set
//! through seven orders. Larger clusters may relay each record more often.

use serde::Serialize;

use crate::db::cluster::Cadence;
use crate::migration::Migration;

/// The largest fleet that was measured.
const MEASURED_NODES_MAX: u64 = 20;
/// An order without its file and its nodes, and one name in its list of nodes.
const ORDER_BYTES: u64 = 420;
const NAME_BYTES: u64 = 12;
/// Bytes of IP packets for each byte of values. Relays raise that with each peer; the limit is
/// the factor of the largest measured fleet.
const WIRE_FACTOR_PER_PEER: u64 = 2;
const WIRE_FACTOR_MAX: u64 = 32;

/// The orders of a migration, and what each member reports in answer to them.
struct Exchange {
    orders: u64,
    records: u64,
    /// The same if reports fill every cell.
    records_in_small_fleet: u64,
    value_bytes: u64,
}

const COLUMNS: Exchange =
    Exchange { orders: 2, records: 14, records_in_small_fleet: 21, value_bytes: 1900 };
const SETS: Exchange =
    Exchange { orders: 5, records: 28, records_in_small_fleet: 41, value_bytes: 5300 };

/// The estimate for a fleet.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Traffic {
    pub change_records_per_node: u64,
    pub value_bytes_per_node: u64,
    pub wire_bytes_per_node: u64,
    /// The sum over all nodes.
    pub wire_bytes: u64,
    /// Whether the fleet is larger than any that was measured.
    pub is_extrapolated: bool,
}

impl Traffic {
    /// Every node receives every order, and the reports of all `nodes`.
    pub fn estimate(migration: &Migration, nodes: u64) -> Self {
        let exchange = if migration.has_sets() { SETS } else { COLUMNS };
        let is_small = usize::try_from(nodes).is_ok_and(|n| Cadence::of(n).fills_all_cells());
        let records = if is_small { exchange.records_in_small_fleet } else { exchange.records };

        let orders = exchange.orders * (ORDER_BYTES + migration.text.len() as u64);
        let each_member = exchange.value_bytes + exchange.orders * NAME_BYTES;
        let value_bytes = nodes.saturating_mul(each_member).saturating_add(orders);
        let wire_factor = nodes.saturating_sub(1).saturating_mul(WIRE_FACTOR_PER_PEER);
        let wire_bytes = value_bytes.saturating_mul(wire_factor.min(WIRE_FACTOR_MAX));

        Self {
            change_records_per_node: nodes.saturating_mul(records).saturating_add(exchange.orders),
            value_bytes_per_node: value_bytes,
            wire_bytes_per_node: wire_bytes,
            wire_bytes: wire_bytes.saturating_mul(nodes),
            is_extrapolated: nodes > MEASURED_NODES_MAX,
        }
    }
}
