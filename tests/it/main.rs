//! Whole programs: the shell, and what it does on hosts. One binary, so that it is linked once.
//! Most tests run their nodes on loopback (`here`). Tests about hosts, SSH, systemd, disks or the network
//! start a lab (`tests/lab/lab`), which makes hosts with sshd in namespaces.
//!
//! A lab is expensive, so checks that need the same hosts are functions that one test calls in turn. Each
//! test may run in its own process, so tests share state only through files (`support::shared`).

mod activity;
mod addresses;
mod applications;
mod apply;
mod authority;
mod autoscale;
mod backup;
mod bad_input;
#[cfg(debug_assertions)]
mod bad_replicas;
mod bench;
mod book;
mod bucket;
mod clients;
mod console;
mod copying;
mod cuts;
mod data;
mod dependencies;
mod described;
mod distributions;
mod drift;
mod enrolment;
mod examples;
mod export;
mod faults;
mod fetch;
mod from_backup;
mod grow;
mod here;
mod import;
mod imports;
mod increments;
mod jump;
mod large_ring;
mod launch;
mod logins;
mod logs;
mod masks;
mod meanwhile;
mod moving_in;
mod names;
mod namespaces;
mod night;
mod operation;
mod other_hosts;
mod package;
mod power;
mod procedures;
mod prometheus;
mod promises;
mod prompt;
mod put_back;
mod quotas;
mod recover;
mod regions;
mod release;
mod reload;
mod repairs;
mod replace;
mod report;
mod rescue;
mod ring;
mod rotation;
mod screens;
mod shell;
mod shrink;
mod slow;
mod spine;
mod supervision;
mod support;
mod system;
mod team;
mod tls;
mod transcripts;
mod tutorial;
mod upgrade;
mod watch;
mod web;
mod words;
