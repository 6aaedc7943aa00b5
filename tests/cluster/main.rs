//! Real processes: their requests, their data directories, their start and stop.

mod backup_checks;
mod backups;
mod bad_input;
mod blank_card;
mod budget;
mod clock;
mod closed_pipe;
mod connections;
mod data_dir;
mod doctor;
mod large_list;
mod load;
mod log_partition;
mod log_reader;
mod lost_files;
mod markers;
mod process_limits;
mod refusals;
mod repair;
mod shop_hours;
mod slow_log;
mod small_memory;
mod start_stop;
mod status;
mod wakeups;
mod watch_streams;
