//! Any bytes as a page: the parser of `shrink` does not panic, and its audit finds the same pointers.
#![no_main]
#![allow(dead_code)]

#[path = "../../../src/storage/pages/audit.rs"]
mod audit;
#[path = "../../../src/storage/pages/format.rs"]
mod format;

libfuzzer_sys::fuzz_target!(|page: &[u8]| {
    let _ = (format::parse_trunk(page), format::parse_overflow(page, 1));
    for number in [1, 2] {
        if let Some(node) = format::Node::parse(number, page) {
            let offsets = node.pointers.iter().map(|pointer| pointer.offset).collect();
            assert_eq!(Some(offsets), audit::pointer_offsets(number, page));
        }
    }
});
