//! Results for people, on standard output.

use crate::results::Results;
use crate::table::Table;
use crate::targets::Target;

/// Prints all of it.
pub fn print(results: &Results, targets: &[Target]) {
    let machine = &results.machine;
    println!(
        "{} UTC, {}, {} cores, SQLite {}; {} rows, medians of {} rounds",
        machine.date, machine.cpu, machine.cores, machine.sqlite, results.rows, results.repeat
    );
    if let Some(applications) = &results.applications {
        heading("Jobs beside applications", applications.others);
        print!("{}", applications.table().render());
    }
    for shrinking in results.shrinking.iter().chain(&results.packing) {
        print!("\n{}", shrinking.render());
    }
    if let Some(back) = &results.way_back {
        print!("\nThe way back from a rebuild\n\n{}", back.table().render());
    }
    if let Some(files) = &results.files {
        heading("Many files", files.others);
        print!("{}", files.table().render());
    }
    if let Some(functions) = &results.functions {
        let title = format!("Python functions: fold takes {:.1} us", functions.fold_us);
        heading(&title, functions.others);
        print!("{}", functions.table().render());
    }
    if let Some(costs) = &results.sets {
        print!("\nSets: processor time of one statement\n\n{}", crate::sets::render(costs));
    }
    if let Some(deltas) = &results.deltas {
        heading("Deltas: values like u12345678-42", deltas.others);
        print!("{}\n{}", deltas.size_table().render(), deltas.race_table().render());
    }
    print!("\nTargets\n\n{}", target_table(targets).render());
}

fn heading(title: &str, others: f64) {
    let percent = 100.0 * others;
    println!("\n{title} (others kept {percent:.0} % of the machine busy)\n");
}

fn target_table(targets: &[Target]) -> Table {
    let mut table = Table::new(&["target", "", "measured", " "]);
    for target in targets {
        let cells = vec![target.text.clone(), target.state.name().into(), target.measured.clone()];
        table.push(cells);
    }
    table
}
