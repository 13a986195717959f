//! What every job guarantees: kills, the lease, limits, schema changes and the WAL.

mod a_kill_at_any_commit_is_resumed;
mod a_replaced_runner_writes_nothing;
mod a_schema_change_by_others_is_met_at_every_commit;
mod gathered_wal_writes_lose_nothing;
pub mod limits_hold;
mod pages_that_were_read_ahead_are_never_stale;
mod the_root_functions_succeed_only_when_verified;
