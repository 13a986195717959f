//! No statement that runs per batch scans.

use super::*;
use crate::kind::column::plans::places;

const FILTERS: [Filter; 4] = [
    Filter { dirty: false, user: false },
    Filter { dirty: true, user: false },
    Filter { dirty: false, user: true },
    Filter { dirty: true, user: true },
];

#[test]
fn statements_over_a_range_seek() {
    for place in places() {
        let sql = FillSql::new(&place.target);
        for bounded in [false, true] {
            for evaluate in [Evaluate::All, Evaluate::Empty, Evaluate::Nothing, Evaluate::Failing] {
                place.assert_seeks(&sql.select_proof(bounded, evaluate, (true, false)));
            }
            place.assert_seeks(&sql.select_derived(bounded));
            place.assert_seeks(&sql.count(bounded));
            place.assert_seeks(&sql.note_unverified(bounded));
            place.assert_seeks(&sql.note_unclaimed(bounded));
            place.assert_seeks(&sql.clear(bounded));
            for filter in FILTERS {
                place.assert_seeks(&sql.update(bounded, filter));
                if let Some(cr) = place.crsqlite() {
                    for alter_stamps in [false, true] {
                        let cr = CrTable { alter_stamps, ..cr.clone() };
                        place.assert_seeks(&sql.keep_managed(&cr, bounded, filter));
                    }
                    for give_back in sql.give_back(cr, bounded) {
                        place.assert_seeks(&give_back);
                    }
                    place.assert_seeks(&sql.publish(cr, bounded, filter));
                    let within = sql.range.within(bounded);
                    place.assert_seeks(&cr.create_keys(&place.target.table, &within));
                }
            }
        }
    }
}

#[test]
fn statements_over_a_range_sort_nothing() {
    for place in places() {
        let sql = FillSql::new(&place.target);
        for bounded in [false, true] {
            let proof = sql.select_proof(bounded, Evaluate::All, (true, false));
            place.assert_takes_the_first(&proof);
            place.assert_takes_the_first(&sql.select_derived(bounded));
        }
    }
}

#[test]
fn writing_one_derived_value_seeks() {
    for place in places() {
        let sql = FillSql::new(&place.target);
        for filter in FILTERS {
            place.assert_seeks(&sql.update_one(filter));
        }
    }
}

#[test]
fn seeding_a_slice_of_the_clock_seeks() {
    for place in places() {
        if let Some(cr) = place.crsqlite() {
            place.assert_seeks(&cr.seed(&place.target, &[1, 2]));
        }
    }
}
