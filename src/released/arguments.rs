//! Keeps the methods of released versions that a program can reach through `cli::Command`. dkc does not use
//! them, and a new command does not need them.

use crate::commands::{backup, data, playground, ring, standby, tls, token};
use crate::words::behaviour::Behaviour;

macro_rules! method {
    ($name:ident, $test:expr, $($verb:ident),*) => {$(
        impl $verb::Args {
            #[doc(hidden)]
            pub fn $name(&self) -> bool {
                $test(self.behaviour())
            }
        }
    )*};
}

fn is_remote(behaviour: Behaviour) -> bool {
    matches!(behaviour, Behaviour::Remote(_))
}

method!(is_changing, is_remote, backup, data, ring, standby, tls, token);
method!(has_dry_run, Behaviour::has_dry_run, data, playground);
