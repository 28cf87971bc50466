//! Lists the limits that an operator or an application can reach, for the book's reference. Each value comes
//! from the constant that the code uses.

use std::fmt;

use dkc_base::ids;
use dkc_base::units::{format_size, parse_size};
use dkc_cluster::{certificate, meta, ring, token};
use dkc_inventory::{edit, planning};

use crate::commands::{data, logs, report};

/// One row of the table of limits.
pub(crate) struct Limit {
    pub subject: &'static str,
    pub size: Size,
}

/// The value of a limit: a number of bytes, or a count with the name of its unit.
pub(crate) enum Size {
    Bytes(u64),
    Count(u64, &'static str),
}

impl fmt::Display for Size {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Size::Count(count, unit) => write!(f, "{count} {unit}"),
            // Use a larger unit only if it is exact, so that a limit is never rounded.
            Size::Bytes(bytes) if bytes >= 1024 && parse_size(&format_size(bytes)) == Ok(bytes) => {
                f.write_str(&format_size(bytes))
            }
            Size::Bytes(bytes) => write!(f, "{bytes} bytes"),
        }
    }
}

const fn byte_limit(subject: &'static str, size: usize) -> Limit {
    Limit { subject, size: Size::Bytes(size as u64) }
}

const fn count_limit(subject: &'static str, size: u64, unit: &'static str) -> Limit {
    Limit { subject, size: Size::Count(size, unit) }
}

const DAY_MS: u64 = 24 * 3_600_000;

pub(crate) static LIMITS: &[Limit] = &[
    byte_limit("Key over the memcached protocol", dkc_memcache::KEY_MAX_BYTES),
    byte_limit("Key over RESP and in `data`", dkc_kv::KEY_MAX_BYTES),
    byte_limit("Value, by default and at most (`value_max_bytes`)", dkc_kv::VALUE_MAX_BYTES_LIMIT),
    byte_limit(
        "Value in a cluster whose inventory does not set `value_max_bytes`",
        dkc_kv::VALUE_MAX_BYTES_DEFAULT,
    ),
    byte_limit(
        "Value over the memcached protocol, by default (`memcached_value_max_bytes`)",
        dkc_kv::VALUE_MAX_BYTES_DEFAULT,
    ),
    byte_limit("Line of a memcached command, except `get` of several keys", dkc_memcache::LINE_MAX_BYTES),
    byte_limit("Line of a memcached `get` of several keys", dkc_memcache::MULTIGET_LINE_MAX_BYTES),
    byte_limit("Login over the memcached protocol, on a pair with a password", dkc_memcache::LOGIN_MAX_BYTES),
    byte_limit(
        "Field of a hash, or member of a set or sorted set, with the highest `value_max_bytes`",
        dkc_kv::VALUE_MAX_BYTES_LIMIT,
    ),
    byte_limit("Name of a stream's group or consumer", dkc_kv::operation::stream::NAME_MAX_BYTES),
    count_limit("Arguments of one Redis command", dkc_resp::ARGUMENTS_MAX as u64, "arguments"),
    byte_limit("One Redis command with all its arguments", dkc_resp::COMMAND_MAX_BYTES),
    byte_limit("Payload of `RESTORE`, as sent and decompressed", dkc_kv::RESTORE_MAX_BYTES),
    count_limit(
        "Strings and numbers in a payload of `RESTORE`",
        dkc_kv::rdb::RESTORE_ITEMS_MAX as u64,
        "items",
    ),
    count_limit(
        "Commands of one Redis transaction in a one-slot namespace",
        dkc_kv::operation::BULK_OPERATIONS_MAX as u64,
        "commands",
    ),
    count_limit(
        "Commands of one Redis transaction in a spread namespace",
        dkc_kv::operation::OPERATIONS_MAX as u64,
        "commands",
    ),
    byte_limit("One Redis transaction", dkc_kv::OPERATIONS_MAX_BYTES - dkc_kv::OPERATIONS_ROOM_BYTES),
    count_limit(
        "Stored elements that one Redis command reads or changes",
        dkc_tablet::ELEMENTS_MAX as u64,
        "elements",
    ),
    byte_limit(
        "One Redis reply, unless `value_max_bytes` is larger (for `KEYS`, only above 100,000 keys)",
        dkc_tablet::ANSWER_MAX_BYTES,
    ),
    byte_limit(
        "Reply of a script in one slot, with the highest `value_max_bytes`",
        2 * dkc_kv::VALUE_MAX_BYTES_LIMIT,
    ),
    byte_limit("Data that one Redis command loads", dkc_tablet::WORK_MAX_BYTES),
    byte_limit("Rows that one Redis command, transaction or script changes", dkc_tablet::WORK_MAX_BYTES),
    byte_limit(
        "Value that a command takes to another slot or database, unless `value_max_bytes` is larger",
        dkc_tablet::ANSWER_MAX_BYTES,
    ),
    byte_limit(
        "Sets that a command across slots loads (an intersection loads only the smallest)",
        dkc_tablet::across::INPUTS_MAX_BYTES,
    ),
    count_limit(
        "Reads and writes of one command or script across slots, including the lookups of `SORT`",
        dkc_tablet::across::CALLS_MAX as u64,
        "operations",
    ),
    byte_limit("Name of a cluster or a namespace", ids::NAME_MAX_BYTES),
    byte_limit("Name of a host", ids::HOST_MAX_BYTES),
    count_limit("Servers of a cluster", ring::SERVERS_MAX as u64, "servers"),
    count_limit("Replicas of a tablet", ring::REPLICAS_MAX as u64, "replicas"),
    count_limit("Tablets of a new cluster", edit::TABLETS_MAX as u64, "tablets"),
    count_limit(
        "Slaves per tablet whose writes can be retried after a failure (further slaves write without retries)",
        dkc_tablet::SESSIONS_MAX as u64,
        "slaves",
    ),
    byte_limit(
        "Replies above 1 KiB that a tablet keeps for the retries of one slave (further writes wait)",
        dkc_tablet::LARGE_REPLIES_MAX_BYTES,
    ),
    count_limit("Slots of the key space", ring::SLOTS as u64, "slots"),
    byte_limit("Line of commands at the prompt or in a file", crate::words::arguments::LINE_MAX_BYTES),
    count_limit(
        "Generations of the inventory that `undo` can go back to",
        crate::local::store::GENERATIONS_MAX as u64,
        "generations",
    ),
    count_limit(
        "Difference of a host's clock from the operator's",
        planning::CLOCK_OFFSET_MAX_MS as u64,
        "ms",
    ),
    count_limit("Validity of a node's certificate", certificate::LEAF_DAYS as u64, "days"),
    count_limit("Validity of a server's issuing certificate", certificate::ISSUER_DAYS as u64, "days"),
    count_limit("Valid tokens of a cluster", meta::TOKENS_MAX as u64, "tokens"),
    count_limit("Uses of a token that is not reusable", meta::TOKEN_USES_MAX as u64, "uses"),
    count_limit("Lifetime of a token that is not reusable", meta::TOKEN_TTL_MAX_MS / DAY_MS, "days"),
    count_limit("Lifetime of a reusable token", meta::REUSABLE_TOKEN_TTL_MAX_MS / DAY_MS, "days"),
    count_limit("Servers named in a token", token::TOKEN_SERVERS_MAX as u64, "servers"),
    count_limit(
        "Slaves that a cluster remembers as joined with a token",
        meta::ENROLLED_MAX as u64,
        "slaves",
    ),
    count_limit("Revoked slaves that a cluster remembers", meta::REVOKED_MAX as u64, "slaves"),
    count_limit("Earlier values that `data set --history` keeps", data::HISTORY_MAX, "values"),
    count_limit("Keys of one tree that `data` prints or removes", data::TREE_KEYS_MAX as u64, "keys"),
    count_limit("Nodes that `logs --follow` follows", logs::follow::FOLLOWED_MAX as u64, "nodes"),
    byte_limit(
        "One file in the archive of `report` (a longer file is cut to its end)",
        report::FILE_MAX_BYTES,
    ),
    byte_limit("All files of `report` together, before they are compressed", report::REPORT_MAX_BYTES),
    count_limit("Clients of `bench`", dkc_load::CLIENTS_MAX as u64, "clients"),
];
