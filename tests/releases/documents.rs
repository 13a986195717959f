//! Deltas, digests and acknowledgements that a release has written.

use std::fs::{self, File};

use dotfill::internal::segment::{ChainReader, ChainWriter, Item};
use dotfill::migration::{Change, Migration};

use crate::RELEASES;
use crate::fixture::{Fixture, fixture, text};

fn stream(name: &str) -> Vec<u8> {
    let digits = text(&format!("{name}.hex")).replace('\n', "");
    (0..digits.len())
        .step_by(2)
        .map(|at| u8::from_str_radix(&digits[at..at + 2], 16).unwrap())
        .collect()
}

/// The files of a stream; each has its length at offset 12.
fn files(mut stream: &[u8]) -> Vec<Vec<u8>> {
    let mut files = Vec::new();
    while let Some(length) = stream.get(12..16) {
        let length = u32::from_le_bytes(length.try_into().unwrap()) as usize;
        files.push(stream.split_off(..length).unwrap().to_vec());
    }
    files
}

fn unpack(scene: &Fixture, name: &str) {
    for (i, file) in files(&stream(name)).iter().enumerate() {
        let kind = ["", "header", "rows", "manifest"][usize::from(file[10])];
        scene.folder.write(&format!("deltas/{i:010}-{kind}.dotfill"), file);
    }
}

#[test]
fn deltas_bring_every_value_exactly() {
    for name in ["2026-11/wide", "2026-11/wide-without-keys", "2026-12/wide"] {
        let scene = Fixture::with("wide.sql");
        unpack(&scene, name);
        assert_eq!(scene.call("inspect deltas").code, 0, "{name}");
        scene.done("apply deltas");
        for change in Migration::load(&fixture("wide.toml")).unwrap().changes {
            let Change::Column(change) = change else { panic!("only columns") };
            let (column, value) = (change.column, change.value.unwrap());
            let same = format!("SELECT count(*) FROM wide WHERE quote({column}) = quote({value})");
            assert_eq!(scene.rows(&same), "140", "{name}: {column}");
        }
    }
}

#[test]
fn deltas_without_keys_are_refused_where_the_rows_differ() {
    let scene = Fixture::with("wide.sql");
    scene.sql("UPDATE wide SET id = id + 1 WHERE id = 30");
    unpack(&scene, "2026-11/wide-without-keys");
    let said = scene.ends(2, "apply deltas").stderr;
    assert!(said.contains("export the deltas again"), "{said}");
    assert_eq!(scene.rows("SELECT count(small) FROM wide"), "0");
}

#[test]
fn a_stream_of_sets_is_applied() {
    for release in RELEASES {
        let scene = Fixture::with("app.sql");
        scene.folder.write("stream", stream(&format!("{release}/labels")));
        let input = File::open(scene.folder.path("stream")).unwrap();
        let done = scene.command("apply - --db app.db").stdin(input).output().unwrap();
        assert!(done.status.success(), "{release}: {done:?}");
        assert_eq!(scene.rows("SELECT * FROM labels_now ORDER BY 1, 2"), "1:a 1:b 2:c");
    }
}

#[test]
fn a_chain_in_the_old_layout_is_not_continued() {
    let scene = Fixture::with("app.sql");
    unpack(&scene, "2026-11/labels");
    let header =
        ChainReader::open_directory(&scene.folder.path("deltas")).unwrap().header().clone();
    let error = ChainWriter::resume(&scene.folder.path("deltas"), &header, None).err().unwrap();
    assert!(error.to_string().contains("export into a new folder"), "{error}");
}

#[test]
fn a_wrong_byte_in_an_old_block_with_a_valid_digest_never_panics() {
    let seal = |bytes: &mut [u8], from: usize, to: usize| {
        let digest = blake3::hash(&bytes[from..to]);
        bytes[to..to + 32].copy_from_slice(digest.as_bytes());
    };
    let (files, mut refused) = (files(&stream("2026-11/wide")), 0);
    for (i, file) in files.iter().enumerate().filter(|(_, file)| file[10] == 2) {
        // The only block ends 32 bytes before the file does, and begins with its length.
        let end = file.len() - 32;
        let begins = |at: &usize| file[*at..at + 4] == ((end - at) as u32).to_le_bytes();
        let block = (84..end).find(begins).unwrap();
        for at in (block + 8..end - 32).step_by(7) {
            let mut file = file.clone();
            file[at] = file[at].wrapping_add([1, 0x80, 0xff][at % 3]);
            seal(&mut file, block, end - 32);
            seal(&mut file, 0, end);
            let bytes = std::io::Cursor::new([files[..i].concat(), file].concat());
            let mut chain = ChainReader::open_stream("stream", bytes).unwrap();
            let last = std::iter::from_fn(|| chain.next_item().unwrap()).last();
            let Some(Item::Segment(segment)) = last else { panic!("a segment") };
            refused += usize::from(segment.decode(0, chain.header()).is_err());
        }
    }
    assert!(refused > 100, "{refused}");
}

#[test]
fn a_digest_is_compared() {
    for release in RELEASES {
        let scene = Fixture::with("app.sql");
        fs::copy(fixture(&format!("{release}/digest.json")), scene.folder.path("digest.json"))
            .unwrap();
        scene.done("run upper.toml");
        assert_eq!(scene.done("verify upper --against digest.json")["verdict"], "equal");
        scene.sql("UPDATE people SET loud = 'other' WHERE id = 1");
        scene.done("run upper.toml");
        assert_ne!(scene.call("verify upper --db app.db --against digest.json").code, 0);
    }
}

#[test]
fn an_acknowledgement_opens_the_gate_and_a_later_one_is_refused() {
    for release in RELEASES {
        let scene = Fixture::with("app.sql");
        scene
            .folder
            .write("fleet/fleet.toml", "[[replica]]\nid = \"a\"\n[[replica]]\nid = \"b\"\n");
        scene.done("run labels.toml");
        scene.done("ack labels --fleet fleet --replica b");
        let advance = "advance labels --fleet fleet --to read-new-write-old";
        scene.ends(6, advance);
        let ack = text(&format!("{release}/ack.json"));
        scene.folder.write("fleet/labels/a.json", ack.replace("\"format\": ", "\"format\": 9"));
        assert!(scene.ends(2, advance).stderr.contains("a later release"));
        scene.folder.write("fleet/labels/a.json", ack);
        scene.done(advance);
    }
}
