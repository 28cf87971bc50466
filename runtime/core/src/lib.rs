//! The paths under which releases up to 0.2.0 offered the pure logic of dkc.
//!
//! This crate is not meant for new programs. It only re-exports, so that programs written against those
//! releases keep compiling. dkc's own code uses the crates that own the items: [`dkc_base`], [`dkc_kv`],
//! [`dkc_cluster`], [`dkc_resp`], [`dkc_memcache`] and [`dkc_tablet`].
//!
//! *Invariant:* every path here keeps compiling. If you move or rename an item, change the right-hand side of
//! its line, for example to `pub use dkc_kv::NewName as OldName`. Do not add new items.

pub mod certificate {
    pub use dkc_cluster::certificate::{
        CHAIN_MAX, CLOCK_TOLERANCE_S, CertificateRole as Holder, ISSUER_DAYS, ISSUER_RENEW_DAYS, LEAF_DAYS,
        LEAF_MAX_S, REQUEST_MAX_BYTES, SERVER_NAME, Validity, access_of_uris, access_uri, holder_of_uri,
        holder_uri, namespace_uris, namespaces_of_uris, shown, unnamed_access,
    };
}

pub mod config {
    pub use dkc_cluster::config::{
        BadConfig, Change, ConfigChange, LogFormat, MovedAddresses as Moved, NODE_CONFIG_VERSION, NodeConfig,
        PARAMETERS, Pair, PairCache, Parameter, Parameters, PasswordHash, Protocol, RETIRED, Range,
        ReadPolicy, RetiredParameter as Retired, Role, SERVICEOUT_AFTER_MIN_MS, ServerEntry, ServerRole,
        Setting, SlaveRole, Switch, Upstream, UpstreamAccess, UpstreamWrites, Vocabulary, layout,
        password_text,
    };
}

pub mod control {
    pub use dkc_cluster::control::{
        BadBase64, Blob, CONTROL_LINE_MAX_BYTES, CertificateStatus, Comparison, ControlReply, ControlRequest,
        DataRequest, ExportedContent, ExportedRecord, FailedEntry, HEAT_RANGES, Health, HotSlot,
        IMPORT_RECORDS, LATENCY_BOUNDS_US, Latency, MemberView, MetaView, NodeStatus, PastEvent, PeerHealth,
        ProgramView, QuotaStatus, ROLL_CALL_MAX, ReplicaChecksum, ReplicaProblems, ReplicaRequest,
        RequestCounters as Served, RoleStatus, RollCallAnswer as Present, RunningProgram, SAMPLE_S, Sample,
        ServerLink, ServerStatus, SlaveStatus, SnapshotPage as CutPage, SnapshotPart as CutPart, StateSize,
        StoppedReplica, TabletStatus, TokensView, Transfer, UpstreamStatus, VERSION_WORD,
    };
}

pub mod ids {
    pub use dkc_base::ids::*;
}

pub mod kv {
    pub use dkc_kv::{
        Adjustment, Command, Delta, Effects, Expiry, Fault, Feature, Initial, KEY_MAX_BYTES, Key,
        NOT_EVERYWHERE, OPERATIONS_ROOM_BYTES, Operation, Operations, OverLimit, RESTORE_MAX_BYTES, Read,
        Recache, Record, Reply, SCRIPT_DEPTH_MAX, Score, StoreMode, VALUE_MAX_BYTES_DEFAULT,
        VALUE_MAX_BYTES_LIMIT, Value, Winner, Write, fingerprint,
    };

    pub mod channels {
        pub use dkc_kv::channels::{
            Delivery, KEY, LeaderQuery as Inquiry, LeaderQueryKind as Question, Listen, Message,
            PublishedMessage as Published, Topic, TopicKind, Wait, WaitReply as Turn,
        };
    }

    pub mod codec {
        pub use dkc_kv::codec::{
            BadBytes, Reader, decode_command, decode_reply, encode_command, encode_reply, encode_write, pack,
            unpack,
        };
    }

    pub mod decimal {
        pub use dkc_kv::decimal::{SumError as NoSum, float_text, parse_float, score_text, sum};
    }

    pub mod events {
        pub use dkc_kv::events::KeyEvents;
    }

    pub mod geo {
        pub use dkc_kv::geo::Point;
    }

    pub mod hyperloglog {
        pub use dkc_kv::hyperloglog::HyperLogLog;
    }

    pub mod logged_read {
        pub use dkc_kv::logged_read::{pack, unpack};
    }

    pub mod number {
        pub use dkc_kv::number::{
            CounterError as NotCounted, CounterUpdate as Counted, Delta, NUMBER_MAX_BYTES, count, decimal,
            increment, parse, parse_exact, parse_signed,
        };
    }

    pub mod operation {
        pub use dkc_kv::operation::{
            Act, AddHow, Aggregate, BitField, BitFieldAct, BitOperator, Caller, Combination, Condition,
            Content, Effects, End, ExpireCondition, FieldAct, GeoAct, HashAct, HyperLogLogAct, KeyAct,
            LexBound, ListAct, Merge, NamespaceAct, OPERATIONS_MAX, Operation, Operations, Overflow, Part,
            ScoreBound, Script, SetAct, SetAnswer, Sort, SortedSetAct, SortedSetRange as Which, Span,
            StreamAct, StringAct,
        };

        pub mod geo {
            pub use dkc_kv::operation::geo::{Centre, GeoAct, Search, SearchOptions, Shape};
        }

        pub mod stream {
            pub use dkc_kv::operation::stream::{
                Claim, GroupAct, IdRange, NAME_MAX_BYTES, NewId, Progress, StreamAct, StreamId, StreamPage,
                StreamPart, Trim, TrimStrategy as Keep, entry_value_bytes,
            };
        }
    }

    pub mod quota {
        pub use dkc_kv::quota::{DISKS_FULL, NO_SPACE, Policy, Quota, is_use, may_grow, parse, used_keys};
    }

    pub mod rdb {
        pub use dkc_kv::rdb::{
            BadDump, RESTORE_ITEMS_MAX, decode, decode_any, decode_bounded, decode_libraries, encode,
            encode_any, encode_libraries,
        };

        pub mod file {
            pub use dkc_kv::rdb::file::{FieldExpiries, Purpose, SaveFile, SavedKey as Saved, is_one};
        }
    }
}

pub mod lineage {
    pub use dkc_cluster::lineage::{
        BadLineage, FORMAT_VERSION, Lineage, LineageReport as Tell, LogEnd, RUNS_MAX, ReportOutcome as Heard,
        RollbackEvidence as WentBack, RunMark as Mark, ServerRun as Run,
    };
}

pub mod member {
    pub use dkc_cluster::member::{
        BadControlWord, ControlWord, MemberState, all_status, dump, self_status, status_text, version,
    };
}

pub mod memcache {
    pub use dkc_memcache::{
        AccessTable as Uses, Detail, ERROR, ForeignProtocol as Foreign, KEY_MAX_BYTES, Keys, LINE_MAX_BYTES,
        LOGGED_IN, LOGIN_MAX_BYTES, ListedKey as Listed, Listing, Login, LoginParser,
        MULTIGET_LINE_MAX_BYTES, MemcacheParseOutcome as Parsed, Meta, Parser, Request, RequestKind, Usage,
        Verb, WRONG_LOGIN, WRONG_TYPE, write_end, write_listed, write_meta, write_prefix, write_reply,
        write_server_error, write_stat, write_unknown, write_value_head, write_version,
    };

    pub mod binary {
        pub use dkc_memcache::binary::{
            BINARY_REQUEST, BinaryParser, BinaryRequest, Head, Packet, Status, write_failure,
            write_mechanisms, write_packet, write_stats, write_status, write_text, write_unknown,
        };
    }

    #[cfg(feature = "testing")]
    pub mod testing {
        pub use dkc_memcache::testing::Server;
    }
}

pub mod meta {
    pub use dkc_cluster::meta::{
        BadBytes, ENROLLED_ID_FIRST, ENROLLED_MAX, EnrolledSlave, HOLDER_SILENT_MS, HOLDER_SPEAKS_MS,
        InitialMember as Founder, LeavingReplica as Leaving, META_FORMAT_VERSION, META_ROW,
        META_STATE_NEWEST, MemberChange, MembershipOperation, Merge, MergePlan, MergeStep, MetaCommand,
        MetaRefusal as Refused, MetaReply, MetaState, MetaView, Move, MoveState, NewToken, OperationId,
        PAGE_SLAVES, REVOKED_MAX, RemovedNode, RevokedSlave, Split, Splits, TOKEN_LABEL_MAX_BYTES,
        TOKEN_NAMESPACES_MAX, TOKEN_TTL_MAX_MS, TOKEN_USES_MAX, TOKENS_MAX, TokenEnd, TokenView, Tokens,
        first_nodes, middle_of,
    };
}

pub mod metrics {
    pub use dkc_cluster::metrics::*;
}

pub mod mutant {
    #[cfg(feature = "mutants")]
    pub use dkc_base::mutant::set_active;
    pub use dkc_base::mutant::{Mutant, is_active};
}

pub mod resp {
    pub use dkc_kv::glob::{matches, topics_of};
    pub use dkc_kv::operation::{ReplyAggregation as Gather, gathered};
    pub use dkc_resp::{
        ARGUMENTS_MAX, Access, BlockingCommand as Blocking, COMMAND_MAX_BYTES, COMMANDS, CROSS_SLOT,
        CommandInfo, Complexity, ConnectionCommand, Cursor, Parser, Replies, Request,
        RespParseOutcome as Parsed, SCAN_COUNT_DEFAULT, Scan, Subcommand, Subscription, Version, command,
        find, find_whole, key_uses, matching, named, next_seed, remaining, request, request_of_script, rows,
        time, whole_name, write_array_head, write_bulk_head, write_error, write_push, write_value,
    };

    pub mod acl {
        pub use dkc_resp::acl::{
            ALWAYS_ALLOWED, CATEGORIES, DEFAULT, MissingPermission as Denied, User, commands_in, user_name,
        };
    }

    pub mod settings {
        pub use dkc_resp::settings::{Function, LIBRARIES, Library, MAX_BYTES, USERS};
    }

    #[cfg(feature = "testing")]
    pub mod testing {
        pub use dkc_resp::testing::{EXAMPLES, parsed, words_of};
    }
}

pub mod ring {
    pub use dkc_cluster::ring::{
        ALL_SLOTS, ActionProgress, Assignment, ClusterLoad, MemberAction, Node, PlaceNode, REPLICAS_MAX,
        RingDifference, RingMap, SERVERS_MAX, SLOTS, ServiceState as InRing, SlotId,
        TabletAssignment as Assigned, TabletLoad, TabletPlace, companion, founding_slots, is_worth_a_split,
        members_after, next_voters_of_meta, place, placement_after, routing_part, slot_of, tablet_range,
        tablet_ranges, tablets_wanted, voters_of_meta,
    };
}

pub mod salvage {
    pub use dkc_cluster::salvage::{
        LogPosition, SalvagePart, SalvagePlan as Salvage, SalvagedReplica, SalvagedServer, SalvagedTablet,
        SlotRange, choose,
    };
}

pub mod tablet {
    pub use dkc_tablet::{
        ANSWER_MAX_BYTES, Batch, Changes, ChildTablet as Birth, ELEMENTS_MAX, EXPIRE_PER_BATCH_MAX,
        EntryTerms, Item, KEEP_MIN_MS, Layout, Outcome, OwnRows, REPLIES_PER_SESSION_MAX, Rows, SESSIONS_MAX,
        SWEEP_PER_BATCH_MAX, Split, Tablet, WORK_MAX_BYTES, is_own, slot_in,
    };

    pub mod batch {
        pub use dkc_tablet::batch::{EntryTerms, Layout, decode_outcome, encode_outcome};
    }

    pub mod eviction {
        pub use dkc_tablet::eviction::{EvictionHand as Hand, Usage, Victims};
    }

    pub mod rehearsal {
        pub use dkc_tablet::evaluation::{
            EvaluatedBatch as Rehearsed, Evaluation as Rehearsal, Host, Leader, ScriptAbort as Ended,
            Shortage, UnloggedResult as Unlogged, is_final_for_all_attempts,
        };
    }

    pub mod rows {
        pub use dkc_tablet::rows::{
            CONVERSION_ROW, FEATURE_ROW, FORMAT, FORMAT_HEAD, FORMAT_TREE_HEAD, HEAD_BYTES, HEAD_BYTES_AT,
            KIND_DATA, KIND_ELEMENT, KIND_EXPIRY, KIND_GARBAGE, KIND_SESSION, KIND_SYSTEM, NAMESPACE_PREFIX,
            NamespaceState, PAGED_STRINGS_ROW, RANGE_ROW, RECOUNT_ROW, ROW_OVERHEAD_BYTES, RecordHeader,
            STATE_ROW, SWEEP_ROW, State, changed_keys, check_format, conversion_row, data_row, decode_record,
            decode_sweep, encode_record, encode_sweep, expiry_row, feature_row, is_head, peek_modified_ms,
            peek_record, prefix_end, split_data_row, split_expiry_row, state_hash, try_scan, try_scan_range,
            write_changes,
        };
    }

    #[cfg(feature = "testing")]
    pub mod testing {
        pub use dkc_tablet::testing::{BEGAN_MS, Replicas};
    }
}

pub mod token {
    pub use dkc_cluster::token::{
        BadToken, JoinToken, PREFIX, Secret, SecretHash, TOKEN_AUTHORITIES_MAX, TOKEN_SERVERS_MAX,
        TOKEN_TEXT_MAX_BYTES, TokenId,
    };
}

pub mod units {
    pub use dkc_base::units::{
        Unit, UnitError, format_size, parse_size, parse_size_rounding_down, parse_time,
    };
}

pub mod versions {
    pub use dkc_cluster::versions::{
        DiskFormats, LOG_FORMAT, ProgramVersions, STATE_FORMAT_NEWEST, STATE_FORMAT_OLDEST,
        STATE_FORMAT_PAGED_STRINGS, STATE_FORMAT_TREES, VersionRange,
    };
}

pub mod wire {
    pub use dkc_cluster::wire::{
        Answer, BadBody, BadFrame, CertifyOutcome as Certified, EnrolAnswer, EnrolRequest as Enrol,
        Enrolment, FRAME_MAX_BYTES, FRAME_MAX_BYTES_BEFORE_HELLO, Frame, FrameDecoder, HEADER_BYTES, Hello,
        Kind, Progress, READS_MAX, REPLY_BOUNDED_MAX_BYTES, RUN_MAX, ReadAny, Reads, Refusal, Relay, Request,
        Run, WIRE_VERSION, WIRE_VERSION_MOVED, WIRE_VERSION_OLDEST, WIRE_VERSION_PAGED_STRINGS,
        WIRE_VERSION_PAGES, WIRE_VERSION_PLANS, WIRE_VERSION_PROGRESS, WIRE_VERSION_READ_ANY,
        WIRE_VERSION_READS, WIRE_VERSION_RECACHE, WIRE_VERSION_RELAY, WIRE_VERSION_RING_DIFFERS,
        WIRE_VERSION_RUNS, WIRE_VERSION_SAFETY, WIRE_VERSION_SCRIPTS, WIRE_VERSION_SETTINGS,
        WIRE_VERSION_TRACKING, WIRE_VERSION_TREES, decode_answers, decode_invalidate, decode_read_index,
        decode_ring, decode_ring_difference, decode_ring_watch, encode_answers, encode_invalidate,
        encode_read_index, encode_ring, encode_ring_difference, encode_ring_watch, encode_with,
        first_version_with, header,
    };

    pub mod sources {
        pub use dkc_cluster::wire::sources::{
            DICTIONARY_MAX_BYTES, Dictionary, UnknownSource, WIRE_VERSION_SOURCES,
        };
    }
}
