//! No statement that runs per batch scans.

use super::*;
use crate::db::split::{Range, count_sql, cut_sql, last_sql};
use crate::derived::kind::column::plans::places;

const FILTERS: [Filter; 4] = [
    Filter { dirty: false, user: false },
    Filter { dirty: true, user: false },
    Filter { dirty: false, user: true },
    Filter { dirty: true, user: true },
];

#[test]
fn statements_over_a_range_seek() {
    for place in places() {
        for range in &place.target.table.example_ranges() {
            let sql = FillSql::new(&place.target, range);
            for evaluate in [Evaluate::All, Evaluate::Empty, Evaluate::Nothing, Evaluate::Failing] {
                place.assert_seeks(&sql.select_proof(evaluate, (true, false)));
            }
            place.assert_seeks(&sql.select_derived());
            place.assert_seeks(&sql.count());
            place.assert_seeks(&sql.note_unverified());
            place.assert_seeks(&sql.note_unclaimed());
            place.assert_seeks(&sql.clear());
            for filter in FILTERS {
                place.assert_seeks(&sql.update(filter));
                if let Some(cr) = place.crsqlite() {
                    for alter_stamps in [false, true] {
                        let cr = CrTable { alter_stamps, ..cr.clone() };
                        place.assert_seeks(&sql.keep_managed(&cr, filter));
                    }
                    for give_back in sql.give_back(cr) {
                        place.assert_seeks(&give_back);
                    }
                    place.assert_seeks(&sql.publish(cr, filter));
                    // Without a bound, the keys are walked from their beginning to their end.
                    if range.after.is_some() || !range.is_open() {
                        place.assert_seeks(&sql.publish_new(cr, filter));
                    }
                    place.assert_seeks(&cr.without_key(&place.target.table, range));
                    place.assert_seeks(&cr.create_keys(&place.target.table, range));
                }
            }
        }
    }
}

#[test]
fn statements_over_a_range_sort_nothing() {
    for place in places() {
        for range in &place.target.table.example_ranges() {
            let sql = FillSql::new(&place.target, range);
            let proof = sql.select_proof(Evaluate::All, (true, false));
            place.assert_takes_the_first(&proof);
            place.assert_takes_the_first(&sql.select_derived());
        }
    }
}

#[test]
fn writing_one_derived_value_seeks() {
    for place in places() {
        let all = Range::beyond(None);
        let sql = FillSql::new(&place.target, &all);
        for filter in FILTERS {
            place.assert_seeks(&sql.update_one(filter));
        }
    }
}

#[test]
fn seeding_a_slice_of_the_clock_seeks() {
    for place in places() {
        if let Some(cr) = place.crsqlite() {
            place.assert_seeks(&place.target.seed_from_clocks_sql(cr, &[1, 2]));
        }
    }
}

#[test]
fn ranges_are_found_without_a_scan_or_a_sort() {
    for place in places() {
        let table = &place.target.table;
        for range in table.example_ranges() {
            for sql in [cut_sql, last_sql, count_sql].map(|sql| sql(table, &range)) {
                place.assert_seeks(&sql);
                place.assert_takes_the_first(&sql);
            }
            place.assert_takes_the_first(&last_sql(table, &Range::beyond(range.after)));
        }
    }
}
