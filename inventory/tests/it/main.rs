//! Tests the inventory through its public interface, with commands as input and text as output.

#![allow(unreachable_pub, reason = "a test exports nothing")]

#[macro_use]
mod changed;

mod apply;
mod backup;
mod change_members;
mod check;
mod check_fix;
mod configs;
mod divergence;
mod drift;
mod earlier_releases;
mod edits;
mod fetch;
mod forecast;
mod inventory_file;
mod lab;
mod large_rings;
mod launch;
mod layout;
mod monitor;
mod operator;
mod pair_advice;
mod plans;
mod problems;
mod programs;
mod properties;
mod quotas;
mod recover;
mod refusals;
mod render;
mod replica_count;
mod restart_after_repair;
mod spec;
mod spec_apps;
mod symbolic_executor;
mod tls;
mod tokens;
mod unfinished_operations;
mod upgrade;
mod zones;
