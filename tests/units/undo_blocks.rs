//! The stored form of a block of the undo log.

use dotfill_script::units::{Block, Key, Shape};

use crate::analyse::Verb;
use crate::db;

#[test]
fn a_block_is_read_back_and_no_part_of_it_panics() {
    let shape =
        |verb| Shape { table: "t".into(), verb, columns: vec!["a".into()], guards: Vec::new() };
    let mut block =
        Block { shapes: vec![shape(Verb::Update), shape(Verb::Delete)], ..Block::default() };
    let old = db::encoded(&[db::Datum::Text(b"old".to_vec())]);
    block.push(0, (Key::Integer(i64::MIN), Some(Key::Integer(7))), &old, [1; 5]);
    block.push(1, (Key::Encoded(old.clone().into()), None), &old, [0; 5]);
    let bytes = block.encode(true).expect("bytes");
    assert_eq!(format!("{:?}", Block::decode(&bytes).expect("a block")), format!("{block:?}"));
    assert!((0..bytes.len()).all(|length| Block::decode(&bytes[..length]).is_none()));
    assert!(Block::decode(&block.encode(false).expect("bytes")).expect("a block").old.is_empty());
}
