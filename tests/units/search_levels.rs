//! The levels of a search index's segments.

use dotfill_script::units::raised;

/// A record with one segment of so many pages on each level, or none for 0. The pages are also its id.
fn record(pages: &[u8]) -> Vec<u8> {
    let level = |pages: &u8| match *pages {
        0 => vec![0, 0],
        pages => vec![0, 1, pages, 1, pages],
    };
    let count = u8::try_from(pages.len()).expect("few levels");
    let levels: Vec<u8> = pages.iter().flat_map(level).collect();
    [&[0, 0, 0, 9, count, 3, 0x81, 0x05], &levels[..]].concat()
}

#[test]
fn large_segments_rise_in_their_order_and_none_falls() {
    let raise = |pages: &[u8]| raised(&record(pages), 4);
    let becomes = |pages: &[u8]| Some(record(pages));
    assert_eq!(raise(&[100]), becomes(&[0, 0, 0, 0, 100]));
    assert_eq!(raise(&[64, 65, 2, 100]), becomes(&[64, 0, 0, 0, 65, 2, 100]));
    assert_eq!(raise(&[1, 0, 70, 0, 0, 0, 100]), becomes(&[1, 0, 0, 0, 70, 0, 100]));
    assert_eq!(raise(&[1, 64]), None);
    assert_eq!(raise(&[1, 0, 0, 0, 100]), None);
}

#[test]
fn an_unfinished_merge_and_an_unknown_record_stay() {
    let whole = record(&[1, 100]);
    assert!((0..whole.len()).all(|length| raised(&whole[..length], 4).is_none()));
    assert_eq!(raised(&[&whole[..], &[0]].concat(), 4), None);
    let mut merging = whole;
    merging[8] = 1;
    assert_eq!(raised(&merging, 4), None);
}
