//! Makes the page writer commit the mistake that each of its checks exists for, and expects that check to fail.
//!
//! The audits of edits and of merges are sabotaged in the tests of their own modules.

use super::*;
use crate::pages::access::{FIRST_TRUNK, FREE_COUNT, PAGE_COUNT};
use crate::pages::custody::{Allocation, ExpectedMaps, Placement, Release, check_freelist};

#[track_caller]
fn assert_fails<T>(outcome: Result<T, DbError>, problem: &str) {
    let message = outcome.err().expect("the check fails").to_string();
    assert!(message.contains("failed its audit") && message.contains(problem), "{message}");
}

/// A scene whose tree has several levels, within a write transaction.
fn with_full_tree(auto_vacuum: u64) -> Scene {
    let scene = Scene::large(0).with_auto_vacuum(auto_vacuum);
    scene.insert(0..300);
    scene.sql("BEGIN IMMEDIATE");
    scene
}

/// Inverts the lowest bit of the word at `offset` in `page`.
fn flip(pages: &Pages<'_>, page: u32, offset: usize) {
    let mut bytes = pages.read(page).expect("a page");
    bytes[offset + 3] ^= 1;
    pages.write(page, &bytes);
}

#[test]
fn the_audit_finds_a_wrong_or_missing_entry_of_a_pointer_map() {
    let scene = Scene::large(0).with_auto_vacuum(2);
    scene.insert(0..300);
    scene.sql("BEGIN IMMEDIATE");
    let root = root(&scene.conn);
    let pages = Pages::open(&scene.conn, Purpose::Migrating).expect("pages");
    let mut top = builder::Builder::rebuild(scene.format, root, &pages.read(root).expect("a root"));
    let top = top.as_mut().expect("an interior page");
    let kept = pages.read_node(root).expect("a root").0.pointers;
    top.pop_child();
    let left =
        format::Node::parse(root, &top.bytes()[..scene.format.usable_bytes]).expect("a page");
    let mut freed: Vec<u32> = kept[left.pointers.len()..].iter().map(|one| one.page).collect();
    freed.sort_unstable();

    let audit = |sabotage: &dyn Fn(&mut Vec<pointer_map::Entry>)| {
        let release = Release::begin(&pages, root, [root].into_iter()).expect("a root");
        pages.write(root, top.bytes());
        prune::push_trunks(&pages, &pages.header, &freed).expect("a freelist");
        let after = pages.reopen().expect("pages");
        let maps = release.finish(&after, &freed, &[], &[root]).expect("a sound tree");
        let mut entries = freed.iter().copied().map(pointer_map::Entry::free).collect();
        sabotage(&mut entries);
        let written = pointer_map::store(&after, entries, &|_, _| true).expect("written");
        let verdict = maps.confirm(&after, &written).map_err(|error| error.to_string());
        drop(pages.take_patch());
        verdict.err().is_some_and(|error| error.contains("a pointer map is wrong"))
    };
    assert!(!audit(&|_| ()));
    assert!(audit(&|entries| entries.clear()));
    assert!(audit(&|entries| entries[0].parent = root));
    assert!(audit(&|entries| entries.push(pointer_map::Entry::free(kept[0].page))));
}

#[test]
fn the_audits_find_foreign_and_lost_pages() {
    let scene = Scene::large(0);
    scene.insert(0..300);
    scene.sql("BEGIN IMMEDIATE");
    let pages = Pages::open(&scene.conn, Purpose::Migrating).expect("pages");
    let root = root(&scene.conn);
    let begin = || Placement::begin(&pages, &[root]).expect("an edge");
    let problem = |audit: Result<_, DbError>| audit.expect_err("a defect").to_string();
    let maps = begin().finish(&pages, &[], &[root]).expect("nothing has changed");
    maps.confirm(&pages, &[]).expect("the file has no maps");
    assert!(problem(begin().finish(&pages, &[], &[1])).contains("without a reason"));
    assert!(problem(begin().finish(&pages, &[1], &[1])).contains("exactly once"));

    let release = || Release::begin(&pages, root, [root].into_iter()).expect("a root");
    let (node, mut bytes) = pages.read_node(root).expect("a root");
    assert!(
        problem(release().finish(&pages, &[node.pointers[0].page], &[], &[])).contains("both in")
    );
    assert!(problem(release().finish(&pages, &[], &[], &[1])).contains("does not belong"));

    let placement = begin();
    access::write_u32(&mut bytes, 8, node.pointers[0].page);
    pages.write(root, &bytes);
    assert!(problem(placement.finish(&pages, &[], &[root])).contains("exactly once"));
}

#[test]
fn the_audit_of_an_allocation_finds_each_wrong_page_and_count() {
    let scene = with_free_pages(2);
    scene.sql("BEGIN");
    for count in [1, 150, 900] {
        let passes = |field: Option<usize>, sabotage: &dyn Fn(&mut Vec<u32>)| {
            let before = Pages::open_for_patch(&scene.conn).expect("pages");
            let audit = Allocation::begin(&before, count).expect("a freelist");
            let (after, mut taken) = allocate::allocate(&before, count).expect("pages");
            sabotage(&mut taken);
            let mut first = after.read(1).expect("the header");
            field.inspect(|at| first[at + 3] ^= 1);
            after.write(1, &first);
            audit.finish(&after.reopen().expect("pages"), &taken).is_ok()
        };
        assert!(passes(None, &|_| ()));
        assert!(!passes(None, &|taken| _ = taken.pop()));
        assert!(!passes(None, &|taken| taken.push(taken[0])));
        assert!(!passes(None, &|taken| taken[0] = root(&scene.conn)));
        assert!(!passes(None, &|taken| taken[0] = 2), "a pointer map");
        assert!([FIRST_TRUNK, FREE_COUNT, PAGE_COUNT].iter().all(|at| !passes(Some(*at), &|_| ())));
    }
}

#[test]
fn the_audit_of_freeing_finds_each_wrong_word_of_the_freelist() {
    let scene = with_full_tree(0);
    let root = root(&scene.conn);
    let pages = Pages::open(&scene.conn, Purpose::Migrating).expect("pages");
    let children = pages.read_node(root).expect("a root").0.pointers;
    let mut freed: Vec<u32> = children.iter().take(3).map(|child| child.page).collect();
    freed.sort_unstable();
    let trunk = *freed.last().expect("a child");

    let audit = |wrong_word: Option<(u32, usize)>| {
        prune::push_trunks(&pages, &pages.header, &freed).expect("a freelist");
        wrong_word.inspect(|&(page, offset)| flip(&pages, page, offset));
        let verdict = check_freelist(&pages.reopen().expect("pages"), &pages.header, &freed);
        drop(pages.take_patch());
        verdict
    };
    audit(None).expect("the freelist is right");
    // A trunk has its successor at offset 0, and its first leaf at offset 8.
    for wrong_word in [(1, FREE_COUNT), (trunk, 0), (trunk, 8)] {
        assert_fails(audit(Some(wrong_word)), "the freelist is broken");
    }
}

#[test]
fn the_audit_of_freeing_refuses_a_page_of_another_tree() {
    let scene = with_full_tree(0);
    let root = root(&scene.conn);
    let foreign = Object::existing(&scene.conn, "other").expect("a table").root();
    let pages = Pages::open(&scene.conn, Purpose::Migrating).expect("pages");
    let release = |parents: &[u32]| {
        Release::begin(&pages, root, parents.iter().copied()).expect("the parents")
    };
    assert_fails(release(&[root]).finish(&pages, &[foreign], &[], &[]), "does not belong");
    assert_fails(release(&[root, foreign]).finish(&pages, &[], &[], &[]), "does not belong");
    assert_fails(release(&[]).finish(&pages, &[root], &[], &[]), "does not belong");
}

#[test]
fn the_audits_refuse_a_page_that_they_cannot_decode() {
    let scene = with_full_tree(2);
    let root = root(&scene.conn);
    let pages = Pages::open(&scene.conn, Purpose::Migrating).expect("pages");
    let placement = Placement::begin(&pages, &[root]).expect("an edge");
    let mut wrong = pages.read(root).expect("a root");
    // The page claims more cells than it can hold.
    wrong[3] = 0xff;
    pages.write(root, &wrong);
    assert_fails(placement.finish(&pages, &[], &[root]), "cannot be decoded");
    assert_fails(
        ExpectedMaps::after_replacing(&pages, &[], &[(root, &wrong)]),
        "cannot be decoded",
    );
}

#[test]
fn the_audit_of_edits_finds_a_child_that_the_pointer_maps_lack() {
    let scene = with_full_tree(2);
    let root = root(&scene.conn);
    let foreign = Object::existing(&scene.conn, "other").expect("a table").root();
    let pages = Pages::open(&scene.conn, Purpose::Migrating).expect("pages");
    let former = pages.read(root).expect("a root");
    let with_right_child = |child: u32| {
        let mut new = former.clone();
        access::write_u32(&mut new, 8, child);
        ExpectedMaps::after_replacing(&pages, &[(root, &former)], &[(root, &new)])
    };
    assert_fails(with_right_child(2), "a pointer map is used as another page");
    let maps = with_right_child(foreign).expect("the expected maps");
    assert_fails(maps.confirm(&pages, &[]), "a pointer map is wrong");
}

#[test]
fn a_patch_fails_if_sqlite_does_not_count_its_new_pages() {
    let scene = with_full_tree(0);
    let pages = Pages::open(&scene.conn, Purpose::Migrating).expect("pages");
    // The header keeps the former size.
    let last = pages.header.page_count + 1;
    let grown = pages.grow_to(last).expect("pages");
    grown.write(last, &[]);
    assert_fails(grown.flush(), "does not count the new pages");
}

/// The application takes the free pages that the patch was made for.
#[test]
fn an_outdated_patch_damages_the_file_unless_its_assumptions_are_confirmed() {
    for is_confirmed in [true, false] {
        let scene = with_free_pages(0);
        let leaves = scene.pack(0..300);
        let trees = [(TREE, &[&leaves][..])];
        let make = || place::make_patch(&scene.conn, &trees);
        let mut patch = make().expect("a patch");
        if !is_confirmed {
            patch.assumed.clear();
        }
        scene.sql("INSERT INTO other VALUES (randomblob(150000)); BEGIN IMMEDIATE");
        patch.write_or(&scene.conn, make).expect("written");
        scene.sql("COMMIT");
        let verdict = scene.conn.setting::<String>("integrity_check");
        assert_eq!(verdict.is_ok_and(|verdict| verdict == "ok"), is_confirmed);
    }
}

#[test]
fn the_check_of_sorted_trunks_finds_a_lost_page_and_a_wrong_successor() {
    let scene = with_free_pages(2);
    scene.sql("BEGIN IMMEDIATE");
    let pages = Pages::open(&scene.conn, Purpose::Shrinking).expect("pages");
    let trunk = pages.header.first_trunk;
    let (next, mut members) = freelist::read_trunk(&pages, trunk).expect("a trunk");
    members.push(trunk);
    let check =
        |members: &[u32], next| vacuum_order::check_trunks(&pages, (1, FIRST_TRUNK), members, next);
    check(&members, next).expect("the trunk is right");
    assert_fails(check(&members, trunk), "the freelist is broken");
    members[0] = root(&scene.conn);
    assert_fails(check(&members, next), "the freelist is broken");
}
