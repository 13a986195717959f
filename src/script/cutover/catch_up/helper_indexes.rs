//! Builds temporary indexes, without which each round, or the switch, would scan a large table.

use crate::cutover::analyse::flow::{Flow, Lookup};
use crate::cutover::analyse::matching::is_found_quickly;
use crate::cutover::analyse::plan::Plan;
use crate::cutover::tables::CutoverTables;
use crate::db::quote::ident;
use crate::job::Job;
use crate::job::btree::{self, NewIndex, Writers};
use crate::job::error::Result;
use crate::lineage::Sources;

pub(super) fn build(job: &mut Job<'_>, plan: &Plan, tables: &CutoverTables<'_>) -> Result<()> {
    let prefix = &tables.prefix;
    let sources = &plan.sources;
    for (table, column) in &plan.indexed.indexes {
        build_one(job, prefix, table, std::slice::from_ref(column), Writers::Application)?;
    }
    for copy_table in tables.copies.iter().filter(|copy_table| !copy_table.copy.flow.is_whole()) {
        let flow = &copy_table.copy.flow;
        build_for_lookups(job, prefix, sources, flow)?;
        if flow.partition_key != copy_table.copy.shape.key()
            && flow.nodes.iter().any(|node| sources[node.source].is_large())
        {
            let table = copy_table.searched_table();
            build_one(job, prefix, table, &copy_table.partition_key(), Writers::Nobody)?;
        }
    }
    let checked = plan.checks().flat_map(|check| &check.flows);
    checked
        .filter(|flow| !flow.is_whole())
        .try_for_each(|flow| build_for_lookups(job, prefix, sources, flow))
}

fn build_for_lookups(
    job: &mut Job<'_>,
    prefix: &str,
    sources: &Sources,
    flow: &Flow,
) -> Result<()> {
    for Lookup { source, terms, .. } in flow.lookups() {
        let source = &sources[source];
        if source.is_large() {
            build_one(job, prefix, &source.table.name, &terms, Writers::Application)?;
        }
    }
    Ok(())
}

fn build_one(
    job: &mut Job<'_>,
    prefix: &str,
    table: &str,
    terms: &[String],
    writers: Writers,
) -> Result<()> {
    if terms.is_empty() || is_found_quickly(job.conn(), table, terms)? {
        return Ok(());
    }
    let on = format!("{} ({})", ident(table), terms.join(", "));
    let name = format!("{prefix}helper_{}", &blake3::hash(on.as_bytes()).to_hex()[..12]);
    let sql = format!("CREATE INDEX {name} ON {on}");
    btree::build(job, &[NewIndex { name: name.into(), table: table.into(), sql }], writers)
}
