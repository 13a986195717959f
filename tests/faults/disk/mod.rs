//! The reserve of disk, the size of transactions, and `shrink`.

mod a_copy_of_pages_survives_kills_and_power_cuts;
mod a_file_shrinks_beside_its_application;
mod a_long_read_fills_no_disk;
mod a_shrink_fits_a_timer;
mod a_shrink_survives_kills_and_power_cuts;
mod a_transaction_is_bounded_by_its_writes;
mod packing_returns_what_vacuum_would;
mod random_file;
mod raw_pages_are_parsed_and_audited;
mod the_application_keeps_its_reserve;
mod the_plan_predicts_the_disk;
