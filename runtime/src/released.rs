//! The paths under which releases up to 0.2.0 offered the parts of the daemon.
//!
//! This file only re-exports, so that programs written against those releases keep compiling. New code should
//! use the crates that own the items.
//!
//! *Invariant:* every path here keeps compiling. If you move or rename an item, change the right-hand side of
//! its line, for example to `pub use dkc_kv::NewName as OldName`. Do not add new items.

pub mod background {
    pub use dkc_platform::background::{BackgroundError, DetachHandle as Detached, own_program, start, step};
}

pub mod certificates {
    pub use dkc_net::certificates::{
        CertificateError, Certificates, FirstCertificateRequest as Newcomer, Signer, chain_until_s,
    };

    pub mod params {
        pub use dkc_net::certificates::params::{add_uris, leaf_params, params};
    }
}

pub mod chance {
    pub use dkc_platform::random::unique_u64;
}

pub mod clock {
    pub use dkc_platform::clock::{TEST_CLOCK_AHEAD, ahead_us, certificate_now_s, now_ms};

    pub mod agreed {
        pub use dkc_platform::clock::agreed::AgreedClock;
    }

    pub mod grid {
        pub use dkc_platform::clock::grid::{interval, next, pause};
    }

    pub mod standstill {
        pub use dkc_platform::clock::standstill::Standstill;
    }
}

pub mod config {
    pub use dkc_node::config::{ActiveConfig as InUse, ConfigError, Reload, ReloadError, read, reloaded};
}

pub mod control {
    pub use dkc_node::control::{ControlError, Handler, ask, open, reloaded, serve};
}

#[cfg(not(feature = "simulation"))]
pub mod crash {
    pub use dkc_platform::crash::{LOADED_AT, PROGRAM_LINE, report, report_panics};
}

pub mod daemon {
    pub use dkc_node::directory_lock::{DirectoryLock, LockError};
    #[cfg(not(feature = "simulation"))]
    pub use dkc_server::check_formats;
    pub use dkc_server::{Parts, RunningServer as Running, StartError};

    pub use crate::start::{initialise, run};

    pub mod salvage {
        pub use dkc_server::salvage::{SalvageFailed, Salvager, run};
    }

    pub mod server {
        pub use dkc_server::server::{Parts, Server};
    }

    #[cfg(feature = "simulation")]
    pub mod simulated {
        pub use dkc_server::simulated::Node;
    }
}

pub mod durable_file {
    pub use dkc_platform::durable_file::{
        create_new, replace, replace_in_backup, sync_backup_directory, sync_backup_directory_of,
        sync_directory, sync_directory_of,
    };
}

pub mod fatal {
    pub use dkc_platform::fatal::{
        EXIT_BUG, EXIT_CONFIG, EXIT_DISK, HOW_TO_SERVE_AGAIN, disk, group, mark_damaged, put_back, removed,
        set_node,
    };
}

pub mod histogram {
    pub use dkc_platform::histogram::Histogram;
}

pub mod log {
    pub use dkc_log::{
        Done, GroupLog, GroupState, LogOptions, LogUsage, SharedLog, SyncStats as SyncTook, SyncTimes,
    };
    #[cfg(not(feature = "simulation"))]
    pub use dkc_log::{LogError, check_format};
    #[cfg(not(feature = "simulation"))]
    pub use dkc_platform::durable_file::is_disk_full;
}

pub mod logging {
    pub use dkc_node::logging::{begin, end_of_groups, set_format, set_level};
}

pub mod metrics_port {
    pub use dkc_node::metrics_port::serve;
}

pub mod names {
    pub use dkc_platform::names::{addresses, connect, home, keep_to_files, user_name};
}

pub mod net {
    pub use dkc_net::{
        ALL_CONNECTED_MAX, Admit, Alpn, BulkPermit as TurnOfBulk, Client, ConnectedSlaves, Connection,
        Download, Eviction, ExtensionLimits, FrameReader, HandshakeSlot as HandshakePlace, Handshakes,
        Identity, IdentityError, Link, LinkMeasurements as Reached, LinkState, Listener, MemberSources,
        NetError, NodeRole, Peer, Peers, PushReceiver as Unrequested, Receive, Sender, Target, Tls, TlsError,
        is_large, refusal_words, revocation,
    };

    pub mod client {
        pub use dkc_net::client::{CONNECT_MAX, Client, PENDING_MAX, PushReceiver as Unrequested, Receive};
    }

    pub mod connection {
        pub use dkc_net::connection::{
            BulkPermit as TurnOfBulk, Connection, FrameReader, QUEUE_MAX_BYTES, QUEUE_SOFT_MAX_BYTES, Sender,
        };
    }

    #[cfg(not(feature = "simulation"))]
    pub mod enrol {
        pub use dkc_net::enrol::{EnrolError, EnrolmentGrant as Enrolled, enrol};
    }

    pub mod identity {
        pub use dkc_net::identity::{Identity, IdentityError, NodeRole, Peer, addresses, uris};
    }

    pub mod listener {
        pub use dkc_net::listener::{Admit, Listener};
    }

    pub mod peers {
        pub use dkc_net::peers::{ALL_CONNECTED_MAX, Link, LinkState, MakeHello, Peers, is_large};
    }

    pub mod quality {
        pub use dkc_net::quality::{LinkMeasurements as Reached, Packets, Quality, QualitySampler as Look};
    }

    pub mod tls {
        pub use dkc_net::tls::{
            Alpn, TEST_WIRE_NEWEST, TRUST_ANCHORS_MAX, Tls, TlsError, certificates, fingerprints, new_secret,
            provider,
        };
    }
}

pub mod notify {
    pub use dkc_platform::notify::{
        READY, STOPPING, WATCHDOG, begins, ended, is_under_systemd, notify, watchdog_interval,
    };
}

pub mod prometheus {
    pub use dkc_node::prometheus::Text;
}

pub mod raft {
    pub use dkc_raft::{
        Group, GroupContext, GroupError, GroupProgress, Machine, Members, PeerSet as Circle,
        ProposeError as NotProposed, QueuedRead, QueuedWrite, RepairError, ReplicaMessage,
        ReplySender as Respond, RingVersionSource, SkippedEntries, TabletBounds, Transport, Tuning, patience,
    };

    pub mod codec {
        pub use dkc_raft::codec::{
            CodecError, decode_append, decode_append_answer, decode_entry, decode_log_id,
            decode_snapshot_head, decode_stored_membership, decode_transfer, decode_transfer_answer,
            decode_vote, decode_vote_answer, decode_vote_request, encode_append, encode_append_answer,
            encode_entry, encode_log_id, encode_snapshot_head, encode_stored_membership, encode_transfer,
            encode_transfer_answer, encode_vote, encode_vote_answer, encode_vote_request, payload_bytes,
            put_append,
        };
    }

    pub mod cut {
        pub use dkc_raft::read::consistent_snapshot::{
            FrozenTablet as TabletCut, FrozenTabletReader as OpenCut,
        };
    }

    pub mod group {
        pub use dkc_raft::group::{Group, GroupContext, GroupError, GroupProgress, Members, RoleChanges};
    }

    pub mod hibernate {
        pub use dkc_raft::hibernate::{Hibernation, LeaderProcess as Keeper};
    }

    pub mod machine {
        pub use dkc_raft::machine::{
            Applier, Machine, MachineError, Raft, ReadState, SnapshotPoint, StateMachine, TabletBounds,
        };
    }

    pub mod outbox {
        pub use dkc_services::key_events::{Outbox, PendingEvents as Waiting};
    }

    pub mod quotas {
        pub use dkc_services::quotas::{Excess, Quotas};
    }

    pub mod read {
        pub use dkc_raft::read::QueuedRead;
    }

    pub mod receive {
        pub use dkc_raft::inbound::messages::{
            AcceptPolicy as Accepts, ReceiveError, answer, is_raft_message,
        };
    }

    pub mod respond {
        pub use dkc_raft::respond::ReplySender as Respond;
    }

    pub mod salvage {
        pub use dkc_raft::repair::salvage::{
            RecoveredTablet as Found, SalvageError, replay_meta, replay_tablet,
        };
    }

    pub mod snapshot {
        pub use dkc_raft::snapshot::{SnapshotData, send};
    }

    pub mod snapshot_receive {
        pub use dkc_raft::inbound::snapshots::receive;
    }

    pub mod snapshot_sends {
        pub use dkc_raft::snapshot::sends::{SnapshotSend, SnapshotSends};
    }

    pub mod transport {
        pub use dkc_raft::replication::transport::{Network, NetworkOfGroup, Transport};
    }

    pub mod types {
        pub use dkc_raft::types::{
            ApplyOutcome as Applied, Entry, LogId, Membership, Payload, Proposal, SnapshotMeta,
            StoredMembership, Types, Vote, first_log_id, log_id,
        };
    }

    pub mod vote_floor {
        pub use dkc_raft::election::vote_floor::{VoteFloor, VoteFloorError, later};
    }

    pub mod write_pause {
        pub use dkc_raft::write::pause::{HOLD_MAX, WritePause as Hold};
    }
}

pub mod resident {
    pub use dkc_platform::resident::resident_bytes;
}

pub mod router {
    pub use dkc_router::{AdmitValue, CachedReads, Call, Outcome, RouteError, Router, RouterOptions};
}

#[cfg(feature = "simulation")]
pub mod simulation {
    pub use dkc_platform::simulation::{
        Mutant, World, ahead_us, is_active, now_ms, run, set_active, unique_u64, world,
    };

    pub mod chance {
        pub use dkc_platform::simulation::random::SeededRng as Chance;
    }

    pub mod disk {
        pub use dkc_platform::simulation::disk::{
            Disk, DiskState, GroupImage, LogDisk, Record, SYNC_SLOW_MAX_MS, StateDisk, fill_now_and_then,
            wait_for_room,
        };
    }

    pub mod network {
        pub use dkc_platform::simulation::network::Network;
    }

    pub mod observe {
        pub use dkc_raft::observe::{ObservedBatch as Applied, applied, take_applied};
    }

    pub mod process {
        pub use dkc_platform::simulation::process::{CrashKind, Process, ProcessGuard, Traffic, exit};
    }

    pub mod runtime {
        pub use dkc_raft::simulated_runtime::SimulatedRuntime;
    }

    pub mod task {
        pub use dkc_platform::simulation::task::{
            ProcessFuture as OfProcess, of_this_node, spawn, spawn_blocking, spawn_in,
        };
    }
}

pub mod slave {
    pub use dkc_node::slave_error::SlaveError;
    pub use dkc_slave::run;
}

pub mod storage {
    #[cfg(not(feature = "simulation"))]
    pub use dkc_storage::check_format;
    #[cfg(feature = "simulation")]
    pub use dkc_storage::has_position_of;
    pub use dkc_storage::{
        Chunk, Install, LongWorkPolicy as WhenLong, NewTablet, ROW_MAX_BYTES, ReclaimOutcome as Reclaimed,
        SYSTEM_KIND, Storage, StorageError, StorageOptions, TabletSnapshot, TabletStore, TimedRows, Usage,
    };

    pub mod catalog {
        pub use dkc_storage::catalog::{
            Catalog, CatalogEntry, FORMAT_VERSION, FORMAT_WITH_PAGED_STRINGS, FORMAT_WITH_RECACHE,
            FORMAT_WITH_SCRIPTS, FORMAT_WITH_SETTINGS, FORMAT_WITH_SHARED_ROWS, FORMAT_WITH_TREES,
        };
    }

    pub mod engine {
        pub use dkc_storage::engine::{
            Engine, EntryCounts, IngestedRow, Ingestion, Sizes, View, Visit, VisitEntry,
        };
    }

    pub mod incarnation {
        pub use dkc_storage::incarnation::{
            Incarnation, Incarnations, PREFIX_BYTES, Part, number_of, prefix,
        };
    }
}

pub mod task {
    #[cfg(feature = "simulation")]
    pub use dkc_platform::simulation::task::of_this_node;
    pub use dkc_platform::task::{spawn, spawn_blocking, spawn_long};

    /// Returns the future unchanged. The daemon's own version boxes it, and so accepts fewer futures.
    #[cfg(not(feature = "simulation"))]
    pub fn of_this_node<F: Future>(future: F) -> F {
        future
    }
}

pub mod unix_socket {
    pub use dkc_platform::unix_socket::{bind, remove};
}

pub mod versions {
    pub use dkc_node::versions::{own, running};
}
