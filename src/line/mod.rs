//! Reads command lines and runs them: from the program's arguments, the prompt or a batch.
//!
//! `grammar` rewrites a short form into the full form, `cli` parses that, and `runner` runs the command.

mod batch;
pub mod cli;
mod environment;
mod grammar;
pub(crate) mod program;
mod repl;
mod runner;
mod shell_completion;
mod stand_ins;
