//! The public names of each release's library. This file stops compiling if one disappears.
#![allow(unused_imports, deprecated, reason = "importing them is the test")]

mod release_2026_12 {
    mod admit {
        use dotfill::admit::{
            Admission, AdmitLimits, Admitted, Decision, Elements, FormOfData, LINE_BYTES_MAX,
            Missing, Needs, Object, Operation, PlainEntry, Reason, Registry, Rejection, SetEntry,
            Settled, admit,
        };
    }
    mod cli {
        use dotfill::cli::{Context, Failure, args, ensure, outcome, parse, run, units};
    }
    mod db {
        use dotfill::db::{
            Access, Affinity, Datum, DbError, Position, Range, Splitter, Table, encode, from_json,
            open, without_memory_statistics,
        };
    }
    mod demo {
        use dotfill::demo::{FILE, MIGRATION, Replica, find_extension, make};
    }
    mod digest {
        use dotfill::digest::{
            ChangeDigest, DigestProblem, DigestReport, Leaf, RangeCheck, RangeDigest, cohort, dot,
        };
    }
    mod doctor {
        use dotfill::doctor::{Finding, Severity, examine, is_healthy};
    }
    mod engine {
        use dotfill::engine::{
            Ack, AckOptions, AckReport, AdvanceOptions, AdvanceReport, Against, ApplyReport,
            Attested, BackReport, ChangeReport, ChangeVerdict, CloseReport, Compaction,
            CompareOptions, Comparison, Condition, Deltas, Destination, Difference, ExportOptions,
            ExportReport, ForgetReport, Held, HeldSettled, HeldVerdict, IndexReport, IndexVerdict,
            LookOptions, Outcome, OutcomeCount, Readiness, RollbackReport, RowVerdict, RunError,
            RunOptions, RunReport, SegmentSize, SetReport, Settings, SnapshotCounts,
            SnapshotReport, SnapshotTo, Stop, Verdict, VerifyReport, acknowledge, advance, apply,
            ask, asked, attest, close, digest, export, failure, forget, forget_with, problem,
            roll_back_to, rollback, run, run_with_deltas, settle_held, snapshot, verify,
            verify_against,
        };
    }
    mod ensure {
        use dotfill::ensure::{Fault, Link, Session, Target, cockroach};
    }
    mod guide {
        use dotfill::guide::{PAGES, Page};
    }
    mod input {
        use dotfill::input::{open, open_stream};
    }
    mod migration {
        use dotfill::migration::{
            Budget, Change, ColumnChange, IndexChange, IndexTerms, Malformed, Migration,
            MigrationError, MigrationId, OldWrites, OnError, OnFailure, OrSetChange, SetFormat,
            SetSource, Strategy, parse_bytes,
        };
    }
    mod monitor {
        use dotfill::monitor::{IndexProgress, Monitor, Progress, Quiet, Recorder, Stage};
    }
    mod plan {
        use dotfill::plan::{
            BuildCost, Cells, ChangePlan, Cost, DIGEST_BYTES_MAX, Estimate, IndexPlan, Plan,
            PlanOptions, SchemaStatement, SetPlan, UserTrigger, Way, build_cost, plan,
            predicted_growth, schema,
        };
    }
    mod segment {
        use dotfill::segment::{
            ChainHeader, ChainReader, ChainStats, ChainWriter, Column, Coming, DeltaError,
            DirectorySink, EncodedBlock, FILE_BYTES_MAX, Fault, Item, KeyShape, ROWS_BYTES_MAX,
            ROWS_MAX, Rows, SEGMENT_BLOCKS_MAX, SEGMENT_EXPANDED_MAX, SEGMENT_ROWS_MAX, Scope,
            Segment, SegmentSize, Shape, Sink, StreamSink, encode_block, set_elements, set_value,
        };
    }
    mod state {
        use dotfill::state::{
            AppliedRow, ChangeRow, ClosedObjects, Counters, FleetRow, IndexRow, MigrationRow, Mode,
            ModeRow, Part, Phase, QuarantineFilter, QuarantineRow, QuarantineSource,
            QuarantineStatus, Refusal, Sample, SetRow, ShippedRow, Strategy, buffered_operations,
            create, create_parts, drop_all, event, events, exists, forget_refusals, knows_jobs,
            knows_quarantine, last_event, next_change_number, percent, tables_in_use,
        };
    }
    mod status {
        use dotfill::status::{Event, MigrationStatus, Notes, StatusReader};
    }
    mod throttle {
        use dotfill::throttle::{Limits, Tuning, TuningError, Window};
    }
}

/// Those that 2026-12 no longer had, and that were restored.
mod release_2026_11 {
    use dotfill::admit::{AdmitError, RegistryError};
    use dotfill::delta::{
        ChainHeader, ChainReader, ChainStats, ChainWriter, ChangeSurvey, Column, ColumnSurvey,
        Coming, DeltaError, DirectorySink, EncodedBlock, Example, FILE_BYTES_MAX, Item, KeyShape,
        ROWS_BYTES_MAX, ROWS_MAX, Rows, SEGMENT_BLOCKS_MAX, SEGMENT_EXPANDED_MAX, SEGMENT_ROWS_MAX,
        Scope, Segment, Shape, Sink, StreamSink, Survey, encode_block, set_elements, set_value,
        survey, verify_chain,
    };
    use dotfill::engine::percent;
    use dotfill::migration::Delivery;
    use dotfill::phase::{PhaseError, ack::Ack, gate::Condition, outcome::OutcomeCount};
    use dotfill::plan::PlanError;
    use dotfill::split::{Position, Range, Splitter};
    use dotfill::transform::{cohort, dot};
    use dotfill::verify::{
        ChangeDigest, DigestProblem, DigestReport, Leaf, Proof, RangeCheck, RangeDigest,
    };
}
