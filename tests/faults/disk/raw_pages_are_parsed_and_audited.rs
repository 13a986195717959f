//! No page makes the parser of `shrink` panic, and its audit notices every wrong byte.

#[path = "../../../src/storage/pages/audit.rs"]
mod audit;
#[path = "../../../src/storage/pages/format.rs"]
#[allow(dead_code, reason = "the product reads the other fields")]
mod format;

use self::audit::{Audit, Claims, Kind, Move};
use super::random_file::Author;
use crate::common::is_long_run;

#[test]
fn both_decoders_agree_on_damaged_pages() {
    let (folder, mut author) = (tempfile::tempdir().unwrap(), Author::new(0));
    let db = folder.path().join("a.db");
    author.create(&db, 600, "NONE");
    let file = std::fs::read(db).unwrap();
    let nodes: Vec<&[u8]> = file.chunks(512).filter(|page| page[0] != 0).collect();

    let (rounds, mut accepted) = (if is_long_run() { 5_000_000 } else { 200_000 }, 0);
    for _ in 0..rounds {
        let mut page = nodes[author.below(nodes.len())].to_vec();
        let number = if page.starts_with(b"SQLite") { 1 } else { 2 };
        for _ in 0..=author.below(3) {
            let reach = [24, 512][author.below(2)];
            let (at, length) = (author.below(reach), [1, 1, 9][author.below(3)]);
            page[at..512.min(at + length)].fill(author.below(256).try_into().unwrap());
        }

        assert!(format::parse_trunk(&page).is_none_or(|(_, leaves)| leaves.len() <= 126));
        let offsets = audit::pointer_offsets(number, &page);
        if let Some(node) = format::Node::parse(number, &page) {
            assert_eq!(
                Some(node.pointers.iter().map(|pointer| pointer.offset).collect()),
                offsets,
                "{page:?}"
            );
            accepted += 1;
        }
    }
    assert!((rounds / 20..rounds).contains(&accepted), "premise: {accepted} are accepted");
}

fn page(words: &[u32]) -> Vec<u8> {
    let mut page: Vec<u8> = words.iter().flat_map(|word| word.to_be_bytes()).collect();
    page.resize(512, 0);
    page
}

/// An empty schema, in a file whose only trunk is page 3.
fn first_page(page_count: u32, free_count: u32) -> Vec<u8> {
    let mut first = page(&[0, 0, 0, 0, 0, 0, 0, page_count, 3, free_count]);
    first[100] = 13;
    first
}

#[test]
fn the_audit_passes_only_the_right_transaction() {
    // The chain 2, 6 becomes 2, 4, and the file loses its last page.
    let before = [
        first_page(6, 3),
        page(&[6, 77]),
        page(&[0, 2, 4, 5]),
        page(&[]),
        page(&[]),
        page(&[0, 88]),
    ];
    let right = [first_page(5, 2), page(&[4, 77]), page(&[0, 1, 5]), page(&[0, 88])];
    let moves = [(1, 1, Kind::Node), (2, 2, Kind::Overflow), (6, 4, Kind::Overflow)];
    let moves = moves.map(|(from, to, kind)| Move { from, to, kind }).to_vec();
    let mut claims = Claims { moves, roots: Vec::new(), old_trunks: vec![3], new_trunks: vec![3] };
    let problem = |claims: &Claims, after: &[Vec<u8>], written: &[u32]| {
        let read = |file: &[Vec<u8>], page: u32| file.get(page as usize - 1).cloned().ok_or(page);
        let audit = Audit::begin(claims, u32::MAX, &|page| read(&before, page)).unwrap();
        audit.finish(written, &|page| read(after, page)).unwrap()
    };
    assert_eq!(problem(&claims, &right, &[1, 2, 3, 4]), None);

    for (index, meaningful_bytes) in [512, 512, 12, 512].into_iter().enumerate() {
        for at in 0..meaningful_bytes {
            let mut wrong = right.clone();
            wrong[index][at] ^= 1;
            assert!(
                problem(&claims, &wrong, &[1, 2, 3, 4]).is_some(),
                "byte {at} of page {}",
                index + 1
            );
        }
    }
    assert!(problem(&claims, &right, &[1, 2, 3, 4, 5]).is_some(), "a stray write");
    claims.moves.remove(1);
    assert!(problem(&claims, &right, &[1, 3, 4]).is_some(), "a parent that is not updated");
}
