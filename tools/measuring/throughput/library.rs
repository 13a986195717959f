//! `library FILE DATABASE` runs a migration as a service does. `tools/throughput --interfaces` times it.

use std::error::Error;
use std::path::Path;

use dotfill::{Migration, Options};

fn main() -> Result<(), Box<dyn Error>> {
    dotfill::db::without_memory_statistics();
    let arguments: Vec<String> = std::env::args().collect();
    let [_, file, db] = arguments.as_slice() else {
        return Err("usage: library FILE DATABASE".into());
    };
    let migration = Migration::parse(&std::fs::read_to_string(file)?, Path::new(file))?;
    dotfill::run(Path::new(db), &migration, &Options::new())?;
    Ok(())
}
