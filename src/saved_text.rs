//! Gives the shell the rules for text files as editors save them, which it shares with the daemon.

pub use dkc_base::saved_text::{is_like_space, plain};
