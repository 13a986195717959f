//! The table `_dotfill_ensure` as release 2026-11 created it, with a column for each member of a verdict.
//!
//! Such a table is read and written in its own layout, so instances of that release keep working during a
//! rollout. It is dropped with its last verdict, and the next one has the current layout.

use serde_json::{Value, json};

/// The current form of a verdict, from a row of that table.
pub fn from_columns(row: &Value) -> Value {
    let examples = row["examples"].as_str().and_then(|text| text.parse::<Value>().ok());
    json!({
        "round": row["round"],
        "definition": row["definition"],
        "cause": row["cause"],
        "sqlstate": row["code"],
        "verdict": row["message"],
        "examples": examples,
    })
}

/// The statement that stores the verdict `$2`, in its current form, under the key `$1`.
pub fn upsert(table: &str) -> String {
    format!(
        "/* record the verdict */ INSERT INTO {table}
           (index_name, round, definition, cause, code, message, examples)
         SELECT $1, v ->> 'round', v ->> 'definition', v ->> 'cause', v ->> 'sqlstate',
           v ->> 'verdict', v ->> 'examples' FROM (SELECT $2::jsonb AS v) AS given WHERE true
         ON CONFLICT (index_name) DO UPDATE SET round = excluded.round, code = excluded.code,
           definition = excluded.definition, cause = excluded.cause, message = excluded.message,
           examples = excluded.examples, failed_at = excluded.failed_at"
    )
}
