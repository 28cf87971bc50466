//! Implements the shell's commands. Each verb has one file with its arguments, its help and a short `run`. A
//! verb with several nouns has a folder.
//!
//! A few verbs need something from the layers above, such as the grammar of all verbs or the command loop.
//! They receive it as a value.

pub mod adopt;
pub mod apply;
pub mod attach;
pub mod audit;
pub mod authority;
pub mod autoscale;
pub mod backup;
pub mod bench;
pub mod change_members;
pub mod check;
pub mod completion;
pub mod data;
pub mod deploy;
pub mod destroy;
pub mod detach;
pub mod diff;
pub mod exec;
pub mod explain;
pub mod fetch;
pub mod generate;
pub mod grow;
pub mod help;
pub mod history;
pub mod join;
mod joined_slave;
pub mod launch;
pub mod list;
pub mod lock;
pub mod logs;
pub mod metrics;
pub mod modify;
pub mod plan;
pub mod playground;
pub mod pull;
pub mod push;
pub mod quit;
pub mod recover;
pub mod register;
pub mod repair;
pub mod replace;
pub mod report;
pub mod rescue;
pub mod restart;
pub mod restore;
pub mod resume;
pub mod ring;
pub mod set;
pub mod show;
pub mod shrink;
pub mod start;
pub mod status;
pub mod stop;
pub mod symbolize;
pub mod tls;
pub mod token;
pub mod top;
pub mod trust;
pub mod undo;
pub mod unregister;
pub mod upgrade;
pub mod r#use;
pub mod userdata;
pub mod web;
