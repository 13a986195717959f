//! What the program's `main`, the tests, the benches and the tools need beyond the documented interface. Any release
//! may change it. Each module lists its items, because the module of an inner crate has many more.
#![allow(missing_docs, reason = "hidden from the documentation")]

pub use crate::api::inspect::{doctor, status};
pub use crate::api::{demo, engine};
pub use crate::script::rewrite_ledgers;

pub mod digest {
    pub use crate::exchange::digest::{
        ChangeDigest, DigestProblem, DigestReport, Leaf, RangeCheck, RangeDigest,
    };

    pub mod cohort {
        pub use crate::exchange::digest::cohort::{BUCKETS, bucket};
    }

    pub mod dot {
        pub use crate::exchange::digest::dot::{Dot, DotDeriver};
    }
}

pub mod monitor {
    pub use crate::job::monitor::{
        Bottleneck, IndexProgress, Monitor, Progress, Quiet, Recorder, Stage,
    };
}

pub mod segment {
    pub use crate::exchange::segment::{
        ChainHeader, ChainReader, ChainStats, ChainWriter, ChangeSurvey, Column, ColumnSurvey,
        Coming, DeltaError, DirectorySink, EncodedBlock, Example, FILE_BYTES_MAX, Fault, Item,
        KeyShape, ROWS_BYTES_MAX, ROWS_MAX, Rows, SEGMENT_BLOCKS_MAX, SEGMENT_EXPANDED_MAX,
        SEGMENT_ROWS_MAX, Scope, Segment, SegmentSize, Shape, Sink, StreamSink, Survey,
        encode_block, set_elements, set_value, survey,
    };
}

pub mod state {
    pub use crate::job::state::{
        AppliedRow, ChangeKind, ChangeRow, ClosedObjects, Counters, Dependency, FleetRow, IndexRow,
        MigrationRow, Mode, ModeRow, ObjectKey, Part, Phase, QuarantineFilter, QuarantineRow,
        QuarantineSource, QuarantineStatus, Refusal, Sample, SetRow, ShippedRow, Strategy,
        buffered_operations, create, create_parts, drop_all, event, events, exists,
        forget_refusals, knows_jobs, knows_quarantine, last_event, next_change_number, percent,
        tables_in_use,
    };
}

pub mod throttle {
    pub use crate::job::throttle::{Limits, Tuning, TuningError, Window};
}

/// The plans of both engines.
pub mod plan {
    pub use crate::derived::plan::{
        BuildCost, Cells, ChangePlan, Cost, DIGEST_BYTES_MAX, Estimate, Example, IndexPlan, Plan,
        PlanOptions, SchemaStatement, SetPlan, UserTrigger, Way, build_cost, plan,
        predicted_growth, schema,
    };
    pub use crate::job::report::planned::{
        FleetCost, IndexWays, SampleRow, ScriptPlan, StatementPlan, Warning,
    };
}

#[cfg(feature = "cli")]
pub mod cli {
    pub use crate::cli::*;
}

pub mod db {
    pub use dotfill_storage::db::{
        Access, Affinity, Datum, DbError, Position, Range, Splitter, SqliteVersion, Table, encode,
        from_json, ignore_reserved_bytes, open, with_large_statement_journals, with_own_process,
        with_reused_memory, without_memory_statistics,
    };
}

/// The stages of the pipeline one by one, for benches, tests and fuzzers.
pub mod stages {
    pub use crate::db::crdt::Layout;
    pub use crate::db::crdt::crsqlite::record::{Records, record_bytes};
    pub use crate::db::crdt::crsqlite::{Publisher, add_column, register};
    pub use crate::db::sabotage::Sabotage;
    pub use crate::derived::kind::Subject;
    pub use crate::derived::kind::column::Target;
    pub use crate::derived::kind::column::notes::note_schema;
    pub use crate::derived::kind::column::owner::Filter;
    pub use crate::derived::kind::column::resolve::{Resolved, resolve_column};
    pub use crate::derived::kind::column::sql::FillSql;
    pub use crate::derived::kind::resolve::{At, Origin};
    pub use crate::derived::kind::set::elements::Elements;
    pub use crate::derived::pipeline::verify::range::Verifier;
    pub use crate::job::state::Strategy;
    pub use crate::pages::{Edits, Format, Keys, Leaves, Packer, Selection, Splice, Tree, place};
}
