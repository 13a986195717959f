//! The program with a deliberate fault. The shipped program cannot be told to have one, so a test program plays it.

use dotfill::internal::cli::{self, args::Cli};
use dotfill::internal::stages::Sabotage;

/// The words that start it. The name of a [`Sabotage`] follows, and then the arguments of `dotfill`.
pub fn command_line() -> Vec<String> {
    let test = ["--exact", "sabotaged::program", "--ignored", "--quiet", "--"].map(str::to_owned);
    [crate::common::kill::this_program(), test.into()].concat()
}

#[test]
#[ignore = "other tests start it as a program"]
fn program() {
    // The name of the fault takes the place of the program's name.
    let arguments: Vec<_> = std::env::args_os().skip_while(|word| word != "--").skip(1).collect();
    let all = [Sabotage::WrongDefaults, Sabotage::BlindToSchema, Sabotage::BlindToVersion];
    let named = all.into_iter().find(|one| arguments[0] == *format!("{one:?}"));
    named.unwrap().enable();
    std::process::exit(cli::run(&Cli::read(arguments).unwrap()).into());
}
