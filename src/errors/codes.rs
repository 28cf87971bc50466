//! Defines every error id, with its number, its usual exit status, and its explanation in English and
//! Japanese.
//!
//! The first two digits of an id give its group:
//!
//! | group | subject |
//! |---|---|
//! | 01 | syntax and confirmation |
//! | 02 | arguments of inventory edits |
//! | 03 | unknown names |
//! | 04 | refused edits and plans |
//! | 05 | execution of plans |
//! | 06 | stale plans |
//! | 07 | hosts, daemons and data |
//! | 08 | files of the inventory |
//! | 09 | bugs in dkc |
//!
//! A row that says `inventory` in place of a number takes it from [`dkc_inventory::error_ids`], because that
//! crate reports the error. Look there too when you choose a new number.
//!
//! *Invariant:* an id is never reused and never changes its meaning. Rows are only added.

use super::{Exit, Language};

/// One row of the registry.
#[derive(Debug, PartialEq, Eq, derive_more::Display)]
#[display("DKC-E{number:04}")]
pub struct Code {
    pub number: u16,
    pub exit: Exit,
    pub english: &'static str,
    pub japanese: &'static str,
}

impl Code {
    /// Returns the explanation that `explain` prints.
    pub fn words(&self, language: Language) -> &'static str {
        match language {
            Language::English => self.english,
            Language::Japanese => self.japanese,
        }
    }
}

/// Looks up an id written as `DKC-E0810`, `E0810`, `0810` or `810`.
pub(crate) fn find(word: &str) -> Option<&'static Code> {
    let upper = word.to_ascii_uppercase();
    let digits = upper.strip_prefix("DKC-").unwrap_or(&upper);
    let number: u16 = digits.strip_prefix('E').unwrap_or(digits).parse().ok()?;
    ALL.iter().copied().find(|code| code.number == number)
}

/// Returns the number in an id such as `DKC-E0810`.
const fn number_in(id: &str) -> u16 {
    match u16::from_str_radix(id.split_at("DKC-E".len()).1, 10) {
        Ok(number) => number,
        Err(_) => panic!("an error id ends with a number"),
    }
}

macro_rules! number {
    ($name:ident, inventory) => {
        number_in(dkc_inventory::error_ids::$name)
    };
    ($name:ident, $number:literal) => {
        $number
    };
}

/// Defines a static for each row and collects all of them in `ALL`.
macro_rules! codes {
    ($($name:ident = $number:tt, $exit:ident, $english:literal, $japanese:literal;)+) => {
        $(pub(crate) static $name: Code =
            Code { number: number!($name, $number), exit: Exit::$exit, english: $english, japanese: $japanese };)+
        /// All error ids.
        pub(crate) static ALL: &[&Code] = &[$(&$name),+];
    };
}

codes! {
    USAGE = 101, Usage,
        "dkc could not parse the command: an argument is missing, unknown or invalid. Nothing was done. `help COMMAND` shows its options and examples.",
        "コマンドを解釈できませんでした。引数の不足、未知の引数、または不正な値があります。何も実行されていません。`help 動詞` または `動詞 --help` で書式と例を確認してください。";
    UNKNOWN_COMMAND = 102, Usage,
        "Unknown command. dkc suggests the closest match; `help` lists all commands.",
        "その名前のコマンドはありません。最も近いコマンドが候補として表示されます。`help` で一覧を表示できます。";
    AMBIGUOUS = 103, Usage,
        "The abbreviation matches several commands. Type more letters.",
        "省略形に該当するコマンドが複数あります。もう少し長く入力してください。";
    BAD_LINE = 104, Usage,
        "The line is unreadable: an unclosed quote, invalid UTF-8, or longer than 1 MiB. It was not executed.",
        "入力行を読み取れません。引用符が閉じていない、UTF-8 でない、または 1 MiB を超えています。その行は実行されていません。";
    NO_CLUSTER_NAMED = 105, Usage,
        "The command needs a cluster. Pass -n NAME, or set a default with `use cluster NAME`.",
        "対象のクラスタが指定されていません。-n 名前 で指定するか、`use cluster 名前` で選択してください。";
    CANNOT_READ_BATCH = 106, Failed,
        "dkc could not read the command file.",
        "コマンドファイルを読み込めませんでした。";

    FILE_UNREADABLE = 108, Failed,
        "dkc could not read a file named on the command line.",
        "指定されたファイルを読み込めませんでした。";
    FILE_UNWRITABLE = 113, Failed,
        "dkc could not write a file in the directory named on the command line.",
        "指定されたディレクトリにファイルを書き込めませんでした。";
    OTHER_PROGRAM = 109, Refused,
        "The crash report comes from another build, so this dkc cannot resolve its addresses. Run `symbolize` with the dkc that deployed the node; the directory name below bin/ is its digest.",
        "クラッシュ報告は別のビルドのものなので、ここでは解決できません。そのノードをデプロイした dkc で `symbolize` を実行してください。";
    TERMINAL = 110, Failed,
        "dkc could not switch the terminal to full screen. Pipe the output to another program to get plain lines instead.",
        "端末を全画面で使用できませんでした。端末の代わりにパイプを使用すると、同じコマンドが行単位で出力します。";
    WEB_PORT = 112, Failed,
        "The page cannot listen on that port of 127.0.0.1. Without `--port` a free one is chosen.",
        "127.0.0.1 の指定されたポートで待ち受けできません。`--port` を省略すると空いているポートが選ばれます。";
    NO_DRY_RUN = 111, Refused,
        "The command has no preview, so it refuses `--dry-run`. Nothing was done. Run it without `--dry-run`.",
        "このコマンドは事前確認に対応していないため、`--dry-run` を付けると拒否されます。何も実行されていません。実行するには `--dry-run` を外してください。";
    NOT_STRICT = 114, Usage,
        "In a script or with --yes, a disruptive command needs its target. In strict mode, every command that changes something needs its target and its full form. Check the line for an empty variable.",
        "スクリプト内や --yes 指定時は、サービスを中断するコマンドに対象の指定が必要です。strict モードでは、変更を行うコマンドに対象の指定と完全な形式が必要です。行に空の変数がないか確認してください。";
    UNKNOWN_CODE = 107, Unknown,
        "Unknown error id. `explain` without an id lists all.",
        "その番号のエラーはありません。番号なしの `explain` で一覧を表示できます。";

    BAD_VALUE = inventory, Usage,
        "A value is invalid; the error shows the rule. Nothing was changed.",
        "指定された値は使用できません。違反した規則が表示されます。何も変更されていません。";
    NOTHING_GIVEN = inventory, Usage,
        "The command needs at least one target.",
        "対象が指定されていません。";
    ADDRESS_TWICE = inventory, Usage,
        "The same address was given more than once. Every server needs its own.",
        "同じアドレスが重複して指定されています。サーバごとに異なるアドレスが必要です。";
    LOCAL_WITH_LOGIN = inventory, Usage,
        "--local means this machine without SSH, so it excludes an SSH user, port or key.",
        "--local は SSH を使わずこのマシンを操作する指定のため、SSH のユーザ、ポート、鍵とは併用できません。";
    UNKNOWN_HOST = inventory, Unknown,
        "The host is not registered. `list host` lists registered hosts; `register host` adds one.",
        "その名前のホストは登録されていません。`list host` で登録済みのホストを確認し、`register host` で追加してください。";
    UNKNOWN_CLUSTER = inventory, Unknown,
        "The cluster is not registered. `list cluster` lists registered clusters.",
        "その名前のクラスタは登録されていません。`list cluster` で登録済みのクラスタを確認できます。";
    UNKNOWN_SLAVE = inventory, Unknown,
        "No slave has this id. `list slave` lists registered slaves.",
        "その ID のスレーブは登録されていません。`list slave` で登録済みのスレーブを確認できます。";
    UNKNOWN_PAIR = inventory, Unknown,
        "The slave has no pair with this listen address. `show slave` lists its pairs.",
        "そのスレーブには該当する待ち受けアドレスのペアがありません。`show slave` で確認できます。";
    UNKNOWN_NAME = inventory, Unknown,
        "The name is not registered. dkc suggests the closest matches.",
        "その名前のものは登録されていません。近い名前が候補として表示されます。";
    UNKNOWN_CONFIG = inventory, Unknown,
        "No configuration group has this name. `list config` lists registered groups; `register config` adds one.",
        "その名前の設定グループは登録されていません。`list config` で登録済みのグループを確認し、`register config` で追加してください。";
    INVENTORY_BROKEN = inventory, Unknown,
        "The inventory file is invalid: it is truncated, was edited incorrectly, or has a field unknown to this version. The error shows the line. dkc never falls back to an older copy by itself: correct the line, or restore the last inventory that dkc saved with `undo --broken`.",
        "インベントリファイルが不正です。途中で切れている、手作業での編集に誤りがある、または未知の項目があります。該当行が表示されます。古い世代が自動的に使われることはありません。その行を修正するか、`undo --broken` で dkc が最後に保存した内容に戻してください。";
    ALREADY_REGISTERED = inventory, Refused,
        "It is already registered with different values; the error shows them. Use `modify` to change it. Registering the same values again succeeds.",
        "すでに異なる内容で登録されています。差異が表示されます。変更には `modify` を使用してください。同じ内容での再登録はエラーになりません。";
    IN_USE = inventory, Refused,
        "It cannot be removed because it is in use; the error names the user. Remove that first.",
        "他から使用されているため削除できません。使用元が表示されますので、先にそちらを削除してください。";
    ADDRESS_TAKEN = inventory, Refused,
        "Another registered server already has this address.",
        "そのアドレスはすでに他のサーバに割り当てられています。";
    LISTEN_TAKEN = inventory, Refused,
        "Another slave on the same host already listens there.",
        "同じホストの他のスレーブがすでにそのアドレスで待ち受けています。";
    NOT_LOOPBACK = inventory, Refused,
        "Other hosts could reach this address, and a port without a password gives full access to the data. Listen on loopback or a Unix socket, or add --password: applications then use TLS and a password.",
        "そのアドレスには他のホストから接続できます。パスワードのないポートでは、接続するだけで全データを読み書きできます。ループバックまたは Unix ソケットで待ち受けるか、--password を付けてください。その場合、アプリケーションは TLS とパスワードで接続します。";
    TOO_MANY_REPLICAS = 406, Refused,
        "Two replicas of the same data never share a server, so there cannot be more replicas than servers.",
        "同じデータの複製が同一サーバに置かれることはないため、複製数はサーバ数を超えられません。";
    OPEN_PAIR = inventory, Refused,
        "Every pair that reaches this namespace has a password. A pair without one would let each user of its host read and change the keys. Add --password, or add --no-password if you want that.",
        "この名前空間に到達するペアにはすべてパスワードがあります。パスワードのないペアを追加すると、そのホストの全ユーザーがキーを読み書きできます。--password を指定するか、意図的な場合は --no-password を指定してください。";
    SHARED_KEYS = inventory, Refused,
        "The Redis databases 1 to 15 of a namespace NAME are the namespaces NAME-1 to NAME-15. An application with such a name would share its keys with another, and FLUSHALL of one would erase both. Choose another name.",
        "名前空間 NAME の Redis データベース 1 から 15 は、名前空間 NAME-1 から NAME-15 です。そのような名前のアプリケーションは他のアプリケーションとキーを共有し、一方の FLUSHALL で両方が消去されます。別の名前を選んでください。";
    FIXED = inventory, Refused,
        "This is fixed once the cluster is founded or the node is installed; the error shows the reason.",
        "クラスタの形成後、またはノードの配置後は変更できません。理由が表示されます。";
    DEPLOYED = inventory, Refused,
        "It is installed on hosts; unregistering it would leave files and running programs behind. Remove it from the hosts first, or add --forget and clean up by hand.",
        "ホストに配置済みです。登録だけを消すとファイルと実行中のプログラムが残ります。先にホストから削除するか、--forget を付けて手作業で片付けてください。";
    TOO_FEW_HOSTS = inventory, Refused,
        "A cluster is launched on hosts without any registered node, and too few of the named hosts are free. Register more hosts, or name others with --from.",
        "クラスタは登録済みノードのないホスト上に起動されますが、指定されたホストに空きが足りません。ホストを追加登録するか、--from で別のホストを指定してください。";
    FOREIGN_ROOT = inventory, Refused,
        "The data directory on the host contains other files. dkc writes and removes only files under its own marker. Choose another directory with `modify host --data-dir`.",
        "ホストのディレクトリに dkc 以外のファイルがあります。dkc は自身の印があるものだけを書き込み、削除します。`modify host --data-dir` で別のディレクトリを指定してください。";
    ROOT_NOT_WRITABLE = inventory, Refused,
        "The login user cannot write to the data directory on the host. Change its owner, or choose another directory with `modify host --data-dir`.",
        "ログインユーザにディレクトリへの書き込み権限がありません。所有者を変更するか、`modify host --data-dir` で別のディレクトリを指定してください。";
    ARCHITECTURE = inventory, Refused,
        "The host cannot run this program: it has another CPU architecture, an older C library, a directory mounted with noexec, or lacks a standard tool. A build for another architecture is looked for beside the program, as dkc-aarch64 or dkc-x86_64.",
        "ホストでこのプログラムを実行できません（CPU アーキテクチャの違い、古い C ライブラリ、noexec でのマウント、標準ツールの不足）。別のアーキテクチャ用のビルドは dkc-aarch64 または dkc-x86_64 という名前でプログラムと同じ場所に置いてください。";
    DISK_SPACE = inventory, Refused,
        "The host has too little free disk space in the data directory; the error shows how much is free and how much is needed.",
        "ホストの空きディスク容量が不足しています。空き容量と必要な容量が表示されます。";
    CLOCK = inventory, Refused,
        "The host's clock differs too much from this machine's, which breaks certificates and expiry times. Synchronise it, for example with chrony.",
        "ホストの時計がこのマシンと大きくずれています。証明書や有効期限が正しく扱えません。chrony などで時刻を合わせてください。";
    FOREIGN_NODE = inventory, Refused,
        "The directory on the host belongs to another node. Inspect it, and move it away if it is no longer needed.",
        "ホストのディレクトリには別のノードの印があります。内容を確認し、不要であれば移動してください。";
    UNMARKED_NODE = inventory, Refused,
        "The directory on the host contains files but no dkc marker, so dkc does not touch it.",
        "ホストのディレクトリに dkc の印のないファイルがあります。他の用途のものとみなします。";
    FOREIGN_DATA = inventory, Refused,
        "The data on the host belongs to another node and must not be overwritten: a data directory always belongs to the same node.",
        "ホスト上のデータは別のノードのものです。データディレクトリは一つのノードに固有であり、上書きできません。";
    LOST_DATA = inventory, Refused,
        "The data of a server was not found. If it restarted empty, its vote could undo acknowledged writes. Check that its disk is mounted, and that no other disk covers its directory. If the data is gone, run `rescue`, or `replace` to move to another host. Without a majority, run `recover`. If no server has data, destroy the cluster and restore a backup. An older copy of the data is refused.",
        "サーバのデータが見つかりません。投票に参加していたため、空のまま起動すると応答済みの書き込みが失われる恐れがあります。ディスクがマウントされているか、別のディスクがディレクトリを隠していないか確認してください。データが失われている場合は `rescue` を、別のホストへ移す場合は `replace` を実行してください。過半数を失った場合は `recover` を実行します。どのサーバにもデータがなければ、クラスタを破棄してバックアップから復元してください。";
    ROOT_IN_MEMORY = inventory, Refused,
        "The host's data directory is on a file system in memory, such as tmpfs, so a reboot would delete the server's data. Mount a disk there, or choose another directory with `--data-dir`.",
        "ホストのデータディレクトリが tmpfs などのメモリ上のファイルシステムにあるため、再起動するとサーバのデータが失われます。ディスクをマウントするか、`--data-dir` で別のディレクトリを指定してください。";
    PUT_BACK = inventory, Refused,
        "The server's data was restored from an older copy, such as a snapshot of a virtual machine or disk, and another server knows of a later state. The server may lack writes that it acknowledged, so it must not vote again. Use `rescue` or `replace`, which copy its data from the other replicas. You can roll back a whole cluster only to copies from a single moment: made while all servers were stopped, or by one snapshot of all. Otherwise `restore` a backup into a new cluster.",
        "サーバのデータが古いコピー（仮想マシンのスナップショットや復元したディスク）に戻されており、他のサーバがより新しい状態を記憶しています。応答済みの書き込みが失われている恐れがあるため、このサーバは投票に参加できません。`rescue` または `replace` で置き換えてください。データは他のレプリカから復元されます。クラスタ全体を戻せるのは、同一時点のコピー（全サーバ停止中に作成したもの、または全体を一括したスナップショット）だけです。時点が異なるコピーは互いに矛盾するため、バックアップを新しいクラスタに `restore` してください。";
    NOT_RECOVERABLE = inventory, Refused,
        "`recover` abandons the old cluster, so it is only for a cluster that has permanently lost its quorum. It reads stopped servers, and you must name each unreachable server with --lost. It refuses if the remaining servers are a majority, because `start cluster` then serves again without loss. If no server can be read, restore a backup.",
        "`recover` は元のクラスタを放棄するため、定足数を永久に失ったクラスタにのみ使用できます。停止中のサーバだけを読み取り、応答しないサーバは --lost で一つずつ指定する必要があります。残ったサーバが過半数であれば拒否されます。その場合は `start cluster` によって何も失わずに再開できます。読み取れるサーバが一つもない場合は、バックアップからの復元だけが手段です。";
    NOT_RESCUABLE = inventory, Refused,
        "`rescue` discards the damaged server's data and copies everything from the other servers, so they must hold a majority of every tablet's replicas. Start them first. If they are lost, `recover` reads the remaining data, including the damaged server's.",
        "`rescue` は破損したサーバのデータを破棄し、すべてを他のサーバから取得します。そのため、すべてのタブレットの複製の過半数が他のサーバに必要です。先に他のサーバを起動してください。それらが失われている場合は、`recover` が残っているデータを読み取ります。";
    NOT_DAMAGED = inventory, Refused,
        "A server that cannot read its data reports that when it starts, and this server has not. If it is stopped, start it. To move it, use `replace`. If you know that its data is bad although it starts, add --allow-undamaged.",
        "データを読めないサーバは起動時にそれを報告しますが、このサーバは報告していません。停止しているなら起動し、移動するなら `replace` を使用してください。起動はするもののデータが不良だとわかっている場合は、--allow-undamaged を付けてください。";
    DAMAGED = inventory, Refused,
        "A server cannot read its log or its state. It may have lost acknowledged writes, so it does not start or vote. `rescue` rebuilds it on the same host from the other replicas, and keeps the damaged directory.",
        "サーバが自身のログまたは状態を読めないため、起動しません。応答済みの書き込みが失われている恐れがあり、投票に参加できません。`rescue` を使うと、他のレプリカのデータから同じホスト上に復旧します。破損したディレクトリは残ります。";
    NOT_REPAIRABLE = 475, Refused,
        "The repair does not fit the current state of the tablet's replicas, or a server that it needs does not answer. Nothing was changed. `status` prints the command that applies now.",
        "この修復はタブレットのレプリカの現在の状態に合わないか、必要なサーバーが応答しません。何も変更されていません。現在必要なコマンドは `status` に表示されます。";
    SOCKET_PATH = inventory, Refused,
        "The control socket's path would exceed the system's limit. Choose a shorter data directory.",
        "制御ソケットのパスが長すぎます。より短いデータディレクトリを指定してください。";
    PORT_TAKEN = inventory, Refused,
        "Another program on the host already listens on the port. Stop it, or register another port.",
        "ホスト上の別のプログラムがそのポートを使用しています。停止するか、別のポートを登録してください。";
    UNRESOLVED_NAME = 485, Refused,
        "A host of the cluster cannot resolve the name of a server, so the nodes could not connect to it. An alias in your SSH configuration is known only to your own machine. Register the server under an address that every host can resolve, or add the name to DNS or to /etc/hosts on every host.",
        "クラスタのホストがサーバの名前を解決できないため、ノードが接続できません。SSH 設定の別名は手元のマシンでしか使えません。すべてのホストが解決できるアドレスでサーバを登録するか、DNS または各ホストの /etc/hosts に名前を追加してください。";
    HOST_CHECK = 488, Refused,
        "A new node would not work on its host: a firewall blocks a server's port, large packets are lost, a server's address does not lead to its host, or two hosts are the same machine. Correct that and run the command again. If the check is wrong, add `--skip-checks`.",
        "新しいノードがそのホストでは正しく動作しません。ファイアウォールがサーバのポートを遮断している、大きなパケットが失われる、サーバのアドレスでそのホストに到達できない、または 2 つのホストが同じマシンです。修正してから再実行してください。検査が誤っている場合は `--skip-checks` を付けてください。";
    NOT_INSTALLED = inventory, Refused,
        "The node is not installed on its host yet. `deploy` installs it.",
        "ノードがホストに配置されていません。`deploy` で配置してください。";
    DRIFT = inventory, Refused,
        "The configuration on the host differs from the inventory. `deploy` updates it; `deploy --dry-run` shows the difference.",
        "ホスト上の設定がインベントリと異なります。`deploy` で反映してください。差分は `deploy --dry-run` で確認できます。";
    SLAVES_USE = inventory, Refused,
        "A running slave uses the cluster; its applications would fail. Stop the slave first.",
        "実行中のスレーブがクラスタを使用しています。先にスレーブを停止してください。";
    QUORUM = inventory, Refused,
        "The cluster would lose its quorum. Start the other servers first, or stop the whole cluster.",
        "停止するサーバが多すぎ、クラスタがサービスを継続できなくなります。先に他のサーバを復旧するか、クラスタ全体を停止してください。";
    FOUNDERS_MISSING = inventory, Refused,
        "Founding the ring requires all servers that the cluster was registered with. Start the whole cluster.",
        "リングの形成には登録時の全サーバが必要です。クラスタ全体を起動してください。";
    PARAMETERS = inventory, Refused,
        "A cluster parameter is invalid; the error shows which one and why. Change it with `modify config`.",
        "クラスタの設定項目が不正です。項目と理由が表示されます。`modify cluster` または `register config` で変更してください。";
    NO_PAIR = inventory, Refused,
        "The slave has no pair, so applications cannot reach it. `register pair` adds one.",
        "スレーブにペアが登録されていないため、アプリケーションから接続できません。`register pair` で追加してください。";
    SLAVES_LEFT = inventory, Refused,
        "Slaves of the cluster are still installed. Destroy them first, or add --with-slaves.",
        "削除しようとするクラスタのスレーブがまだホストに導入されています。先にスレーブを削除するか、--with-slaves を付けてください。";
    RING_SILENT = inventory, Refused,
        "No server that knows the ring answers. Members can change only while the cluster runs: start it first.",
        "リングを知るサーバが応答しないため、メンバーを変更できません。メンバーの変更はクラスタの稼働中にのみ可能です。先に起動してください。";
    NOT_SERVING = inventory, Refused,
        "Part of the cluster has no leader, so a membership change could not be committed. Start its servers first; `status cluster` shows which are down.",
        "クラスタの一部にリーダーがいないため、メンバーを変更できません。先にサーバを復旧してください。`status cluster` で停止中のサーバを確認できます。";
    RING_QUORUM = inventory, Refused,
        "Too few replicas of some data would be left running to form a quorum. Start the other servers first.",
        "残るメンバーのうち稼働中のものだけでは、一部のデータの複製が過半数に達しません。先に他のサーバを復旧してください。";
    DEGRADED = inventory, Refused,
        "A remaining member is down, so no further failure would be tolerated while data moves. Start or replace it first, or proceed with --allow-no-tolerance.",
        "残るべきメンバーが停止しています。データの移動中にさらに障害が起きると耐えられません。先に復旧または交換してください。それでも続行する場合は --allow-no-tolerance を付けてください。";
    LAST_SERVER = inventory, Refused,
        "A cluster needs at least one server. `destroy cluster` removes the whole cluster.",
        "クラスタには少なくとも 1 台のサーバが必要です。全体を削除するには `destroy cluster` を使用してください。";
    MERGING = inventory, Refused,
        "A merge started with `ring merge` is running. Wait until it completes, or roll it back with `ring abortmerge`.",
        "`ring` コマンドで開始されたマージがすでに実行中です。終了を待つか、`ring abortmerge` で取り消してください。";
    OWN_ADDRESS = inventory, Refused,
        "The new server has the address of the server it replaces. A removed server cannot return, and both run for a while: use another host or port.",
        "新しいサーバのアドレスが交換対象と同じです。離脱したメンバーは復帰できず、一時的に両方が存在するため、別のホストまたはポートを指定してください。";
    ILLEGAL_WORD = inventory, Refused,
        "The ring's state does not allow this command. The error shows the state and which command comes next; `status cluster` shows each member's state.",
        "リングの現在の状態ではそのコマンドを実行できません。メッセージに状態と次に使うコマンドが示されます。各メンバーの状態は `status cluster` で確認できます。";
    EXPOSED = inventory, Refused,
        "Other users of the host can write to the data directory, or to the directory of the user's systemd socket, and could replace dkc's program. Change its owner or mode; `check` shows it.",
        "データディレクトリまたは XDG_RUNTIME_DIR に他の利用者が書き込めるため、プログラムを差し替えられる恐れがあります。所有者か権限を直してください。";
    HIDDEN_NODE = inventory, Refused,
        "The server still answers, but dkc does not find its data. A disk may have been mounted over the data directory, or the inventory may name another directory or login. Unmount the disk, or correct the host with `modify host`. If the data was deleted, end the server's process, and then follow the advice of `status`.",
        "サーバは応答していますが、そのデータが見つかりません。データディレクトリの上にディスクがマウントされたか、インベントリのディレクトリまたはログインユーザが違う可能性があります。ディスクをアンマウントするか、`modify host` でホストを修正してください。データが削除された場合は、サーバのプロセスを終了してから `status` の助言に従ってください。";
    CLOSED_NODE = inventory, Refused,
        "The node runs as its cluster's system user, and only the group of the login user who deployed it can access its directory. The current login user is not in that group. Log in as the user who deployed it, or add the current user to the group.",
        "ノードはクラスタ専用のシステムユーザで動作し、そのディレクトリはデプロイしたログインユーザのグループにだけ開かれています。現在のログインユーザはそのグループに属していません。デプロイしたユーザでログインするか、グループに追加してください。";
    AUTHORITY_LOST = inventory, Refused,
        "A certificate is needed, but the key of the cluster's certificate authority is not next to this machine's inventory. A founded cluster trusts only one authority, so dkc never creates another. Bring it back with `authority import`, or work from the machine that has it.",
        "クラスタの認証局の鍵がこのマシンのインベントリの隣にないため、証明書を発行できません。創設済みのクラスタは一つの認証局だけを信頼するので、代わりの認証局が作られることはありません。`authority import` で戻すか、鍵のあるマシンで作業してください。";
    NOT_EMPTY = inventory, Refused,
        "A restore needs an empty cluster, because its records would mix with those that are there. Restore into a new cluster, or bring keys back with `restore --into-live`.",
        "リストア先のクラスタは空でなければなりません。既存のレコードと混ざるためです。新しいクラスタにリストアするか、`restore --into-live` でキーを戻してください。";
    STANDBY = inventory, Refused,
        "The roles of the two clusters do not allow this. A primary has at most one standby, and only the primary accepts writes. `standby status` shows the roles, and the error says what to do.",
        "2 つのクラスタの役割がこの操作を許しません。プライマリが持てるスタンバイは 1 つで、書き込みを受け付けるのはプライマリだけです。役割は `standby status` で確認でき、対処はエラーに示されます。";
    QUOTA = inventory, Refused,
        "The restored records would take a namespace past a quota that refuses writes, so the restore would stop before its end. Raise the quota with the command in the message, or restore fewer keys.",
        "リストアするレコードによって、書き込みを拒否するクォータを名前空間が超えるため、リストアは途中で止まります。メッセージにあるコマンドでクォータを引き上げるか、リストアするキーを減らしてください。";
    LAYOUT = inventory, Refused,
        "The namespace cannot change its layout now, and the error says why. Its new name must be unused, and a cluster moves one namespace at a time.",
        "名前空間のレイアウトを今は変更できません。理由はエラーに示されます。新しい名前は未使用である必要があります。クラスタが同時に移動できる名前空間は 1 つです。";
    FAILING_COMMANDS = inventory, Refused,
        "Nodes have seen commands that would fail in a spread namespace, such as scripts with undeclared keys. Keep the namespace in one slot, or change the application. The counts last until the slaves and servers restart, so then add --allow-failing-commands.",
        "宣言していないキーを使うスクリプトなど、分散した名前空間では失敗するコマンドをノードが検出しました。名前空間を 1 スロットのままにするか、アプリケーションを変更してください。計数はスレーブとサーバを再起動するまで残るため、変更後は --allow-failing-commands を付けてください。";
    TIMEOUTS = inventory, Refused,
        "During a rolling restart, servers with the old and the new election timeouts run together. With these values, a leader could answer a read from its lease after a new leader was elected. Change the timeouts in two steps, or restart all servers at once.",
        "サーバを 1 台ずつ再起動する間、リーダーとフォロワーの選出タイムアウトが異なります。この値では、別のリーダーが選出された後に古いリーダーがリースで読み出しに応答するおそれがあります。2 段階に分けて変更するか、全サーバを同時に再起動してください。";
    PROGRAM_NOT_KEPT = inventory, Refused,
        "A host no longer has the program with that digest. Hosts keep each node's current and previous program, and the newest others. Name the file instead: `upgrade --to FILE`.",
        "指定したダイジェストのプログラムがホストに残っていません。ホストにはノードが使用中のもの、その前のもの、および最新のものだけが残ります。`upgrade --to ファイル` で指定してください。";
    PROGRAM_SILENT = inventory, Refused,
        "The program comes from an old release that does not report its wire and disk format versions, so dkc cannot tell whether the nodes would start. Keep the current program, or name another release: `upgrade --to FILE`.",
        "そのプログラムは対応する通信・ディスク形式の版を示さない古いリリースのもので、ノードが起動できるか判断できません。現在のプログラムを使い続けるか、`upgrade --to ファイル` で別のリリースを指定してください。";
    DISK_FORMAT = inventory, Refused,
        "The program cannot read the node's data, because a newer program wrote it. Nothing was changed. Use a program that reads this format.",
        "ノードのディスクの形式をそのプログラムは読めません。より新しいプログラムが書いたものです。何も変更されていません。その形式を読めるプログラムを使用してください。";
    WIRE_VERSIONS = inventory, Refused,
        "During a rolling upgrade, the old and new programs must talk to each other, but these two share no wire version. Upgrade to an intermediate release first.",
        "順次更新の間、新旧のプログラムは互いに通信する必要がありますが、共通の通信版がありません。先に中間のリリースへ更新してください。";
    NO_PROGRAM_BEFORE = inventory, Refused,
        "No node of the cluster has a record of a previous program, so there is nothing to roll back to. You can name a program that the hosts still have: `upgrade --to DIGEST`.",
        "クラスタのどのノードにも以前のプログラムの記録がないため、戻す先がありません。ホストに残るプログラムは `upgrade --to ダイジェスト` で指定できます。";
    PROGRAM_BEFORE_UNCLEAR = inventory, Refused,
        "Some nodes were moved from one program to another and some the opposite way, so dkc cannot tell which is the previous program. Name it: `upgrade --to DIGEST`.",
        "ノードごとにプログラムの変更方向が異なるため、どれが以前のものか判断できません。`upgrade --to ダイジェスト` で指定してください。";
    NOT_A_PROGRAM = 496, Refused,
        "dkc cannot deploy this file: it is unreadable, is not a Linux program, or does not report its wire and disk format versions. Nothing was changed.",
        "そのファイルは dkc が配布できるプログラムではありません。読めない、Linux 用でない、または対応する通信・ディスク形式の版を示していません。何も変更されていません。";
    PROGRAM_TOO_OLD = inventory, Refused,
        "A node runs an earlier release that does not support the request or a setting that it needs. Nothing was changed. Upgrade the cluster first.",
        "ノードのプログラムが古く、要求された操作、または設定に必要な項目に対応していません。何も変更されていません。先にクラスタを upgrade してください。";
    NOTHING_STAGED = 312, Unknown,
        "No change is staged for the cluster. Stage one with `grow`, `shrink` or `replace` and --stage; `plan list` lists staged changes.",
        "そのクラスタに準備済みの変更はありません。`grow`、`shrink`、`replace` に --stage を付けると準備できます。`plan list` で一覧を表示できます。";
    OPERATION_RUNS = inventory, Busy,
        "Another membership operation holds the cluster's lock, and the error shows who started it. Wait for it to finish. If its shell has exited, the error says so after half a minute. You can then continue the operation from any machine with the same command, or undo it with `ring abortmerge`. With servers or shells of earlier releases, dkc cannot tell that the shell has exited: if the operation was abandoned, use `ring abortmerge --take-over`.",
        "別の操作がクラスタのメンバーを変更中です。誰が何を行っているかが表示されます。同時に実行できる操作は一つだけです。終了を待ってください。そのシェルが終了している場合は30秒後にその旨が表示されます。その後はどのマシンからでも、同じコマンドで続行するか、`ring abortmerge` で取り消すことができます。以前のリリースのサーバーやシェルでは判別できません。誰も続行しない場合は `ring abortmerge --take-over` を使用してください。";
    STALE_STAGE = 604, Busy,
        "The staged change has a newer version than the one given. Nothing was changed. `plan show` shows the current version.",
        "指定された版は現在準備されているものと異なります。表示後に変更が加えられました。何も変更されていません。`plan show` で現在の内容を確認してください。";
    LOSS_CHANGED = 620, Busy,
        "The data that the command would lose has changed while its question was open, so the answer no longer applies. Nothing was changed. Run the command again, and review what it shows.",
        "確認を待つ間に、このコマンドで失われるデータが変わったため、その回答は無効です。何も変更されていません。もう一度コマンドを実行し、表示される内容を確認してください。";
    STALE_GENERATION = inventory, Busy,
        "The inventory has changed since the plan was made. Nothing was changed. Run the command again to make a new plan.",
        "計画の作成後にインベントリが変更されたため、計画は無効です。何も変更されていません。もう一度コマンドを実行すると新しい計画が作成されます。";
    STALE_RING = inventory, Busy,
        "The ring has changed since the plan was made. Nothing was changed. Run the command again to make a new plan.",
        "計画の作成後にリングが変更されました。何も変更されていません。もう一度コマンドを実行してください。";
    OUT_OF_DATE = inventory, Refused,
        "The cluster has changes that this inventory does not have, usually from another operator. The command would undo them, so nothing was changed. Adopt them with `fetch -n NAME`, then repeat your change.",
        "このインベントリにない変更がクラスタに加えられています。通常は別の運用者によるものです。このコマンドはそれを元に戻してしまうため、何も変更されていません。`fetch -n 名前` で取り込んでから、変更をやり直してください。";
    SPEC_INVALID = inventory, Usage,
        "The file given to `apply` is not a valid description of a cluster. The error shows the cause. `show cluster NAME --spec` prints a valid description of a registered cluster.",
        "`apply` に指定されたファイルは、クラスタの記述として正しくありません。原因が表示されます。`show cluster 名前 --spec` で、登録済みクラスタの正しい記述を表示できます。";
    NO_NODES = 322, Unknown,
        "`fetch` found no node that the login user can manage. The error says where dkc looked, and as whom. Nodes belong to the user who installed them, so log in as that user: `fetch --follow USER@HOST`.",
        "`fetch` は、ログインユーザが管理できるノードを見つけられませんでした。どのユーザでどこを探したかはエラーに表示されます。ノードはインストールしたユーザのものなので、そのユーザでログインしてください: `fetch --follow USER@HOST`。";
    NO_CLUSTERS = 321, Unknown,
        "The inventory has nothing to check, so dkc cannot say that anything is healthy. Check the path in the error: another user has another inventory. Select one with --inventory or DKC_INVENTORY, or build one with `fetch --follow HOST`.",
        "インベントリに確認する対象がないため、正常かどうかを判断できません。エラーに表示されたパスを確認してください。ユーザーが異なればインベントリも異なります。--inventory または DKC_INVENTORY で指定するか、`fetch --follow ホスト` で作成してください。";
    NOT_ASKED = inventory, Unreachable,
        "The host was not queried; its state is unknown.",
        "ホストへの問い合わせが行われていないため、状態が不明です。";
    UNREACHABLE = inventory, Unreachable,
        "The host is unreachable: it is down, the address or port is wrong, or a firewall blocks the connection.",
        "ホストに接続できません。停止しているか、アドレスやポートの誤り、またはファイアウォールが考えられます。";
    HOST_TIMEOUT = inventory, Unreachable,
        "The host did not answer before the timeout. Its state is unknown; it may be overloaded or disconnected.",
        "ホストが時間内に応答しませんでした。状態は不明です。過負荷またはネットワークの切断が考えられます。";
    LOGIN = inventory, Unreachable,
        "The host refused the login. Check the user with `show host`, and your key or password.",
        "ホストにログインできませんでした。`show host` でユーザを、また鍵やパスワードが正しいかを確認してください。";
    HOST_KEY_UNKNOWN = inventory, Unreachable,
        "The host's key is unknown and there was no terminal to confirm it on. Compare the fingerprint with the one on the host's console, then pin it with `trust update` or `modify host --host-key`.",
        "ホスト鍵が未登録で、確認できる人もいませんでした。ホストのコンソールで指紋を確認し、`trust update` または `modify host --host-key` で登録してください。";
    HOST_KEY_CHANGED = inventory, Unreachable,
        "The host presents a different key than the pinned one: it was reinstalled, or someone intercepts the connection. Nothing was sent to it. Find out why; if the new key is right, run `trust update HOST`.",
        "ホスト鍵が登録済みのものと異なります。再インストールされたか、第三者が介在している恐れがあります。何も送信されていません。原因を確認し、正当であれば `trust update ホスト` を実行してください。";
    HOST_TROUBLE = inventory, Unreachable,
        "The host gave an unexpected reply; the error shows it. `check host HOST` shows more.",
        "ホストの応答が正常ではありません。応答内容が表示されます。`check ホスト` で詳しく調べてください。";

    INVENTORY_UNREADABLE = 802, Failed,
        "dkc could not read a file in the inventory directory. Check that it exists and that you own it.",
        "インベントリディレクトリのファイルを読み込めません。存在と所有者を確認してください。";
    INVENTORY_UNWRITABLE = 803, Failed,
        "dkc could not write the inventory. The existing file is unchanged. Check free space and permissions of the inventory directory.",
        "インベントリを書き込めませんでした。元のファイルは変更されていません。空き容量と権限を確認してください。";
    LOCK_HELD = 810, Busy,
        "Another process holds the inventory lock, or is working on the same cluster, node or backup; the error shows who, what and since when. Wait until it finishes, or interrupt it and resume it later. A dead process releases its lock automatically; use `lock break` only if the process hangs.",
        "他の操作がこのインベントリ、または同じクラスタ、ノード、バックアップを変更中です。誰が、何を、いつから行っているかが表示されます。終了を待つか、その操作を中断して後で再開してください。終了したプロセスのロックは自動的に解放されます。`lock break` は停止したままのプロセスに対してのみ使用してください。";
    LOCK_LOST = 811, Busy,
        "Another operator broke this operation's lock, so it can no longer write the inventory. Earlier writes remain.",
        "この操作のロックが他の操作者によって解除されたため、インベントリへの書き込みを中止しました。それ以前の書き込みは有効です。";
    GENERATION_UNKNOWN = 804, Unknown,
        "The inventory generation is not kept; only the last 50 are. `history` lists them.",
        "指定された世代のインベントリは残っていません。保存されるのは直近 50 世代です。`history` で一覧を表示できます。";
    AUDIT_BROKEN = 820, Failed,
        "The audit log's hash chain is broken: something other than dkc changed, removed or added a line. The error shows the first mismatch.",
        "監査ログの整合性が失われています。dkc 以外によって行が変更、削除、または追加されました。最初に矛盾した行が表示されます。";

    CONFIRMATION_NEEDED = 150, NotConfirmed,
        "The command needs confirmation, but there is no terminal. Nothing was changed. Add --yes, or --confirm WORD if the operation loses data.",
        "変更を伴うコマンドですが、確認を行う端末がありません。何も変更されていません。--yes を、データを失う操作では表示された語を --confirm に指定してください。";
    DECLINED = 151, NotConfirmed,
        "The question was not answered with yes (end of input counts as no). Nothing was changed.",
        "確認に対して「はい」と回答されませんでした（入力の終端は「いいえ」とみなされます）。何も変更されていません。";
    WRONG_CONFIRMATION = 152, NotConfirmed,
        "The confirmation word is wrong. It contains the cluster and the inventory generation, so an old command line cannot destroy a newer cluster. Nothing was changed.",
        "確認語が一致しません。確認語にはクラスタ名とインベントリの世代が含まれるため、古いコマンドで新しいクラスタを破壊することはありません。何も変更されていません。";
    REFUSED = 160, Refused,
        "A safety rule refused the operation; the error shows the reason. Nothing was changed.",
        "安全規則によって操作が拒否されました。理由が表示されます。何も変更されていません。";
    INTERRUPTED = 161, Interrupted,
        "Ctrl-C interrupted the command. If it had started to change hosts, the error shows how to continue.",
        "Ctrl-C によりコマンドが中断されました。ホストの変更を始めていた場合は、続行方法が表示されます。";

    STEP_FAILED = 510, Failed,
        "A step failed on a host; no further steps were started. The error shows the cause and the current state. Fix the cause, then continue with `resume`, or run the command again to plan the remaining steps.",
        "計画の手順がホスト上で失敗したため、以降の手順は開始されていません。原因、完了した手順、現在の状態が表示されます。原因を取り除いた後、`resume` で続きから再開するか、同じコマンドをもう一度実行してください。";
    JOURNAL_UNWRITABLE = 511, Failed,
        "dkc could not write the operation's journal, and it changes nothing without one. Check free space and permissions of the inventory directory.",
        "操作のジャーナルを書き込めませんでした。ジャーナルなしに変更が行われることはありません。インベントリディレクトリの空き容量と権限を確認してください。";
    UNKNOWN_OPERATION = 512, Unknown,
        "This machine has no journal of that operation. `audit list` shows past operations; running the command again continues it from any machine.",
        "その操作のジャーナルはこのマシンにありません。`audit list` で履歴を確認できます。同じコマンドをもう一度実行すれば、どのマシンからでも続行できます。";
    AUTHORITY = 520, Failed,
        "The cluster's certificate authority, stored next to the inventory, is missing or unusable; nodes cannot get certificates without it. Bring it back with `authority import`: it cannot be recreated for a running cluster.",
        "インベントリの隣にあるクラスタの認証局を使用できません。認証局がなければノードに証明書を発行できません。`authority import` で戻してください。稼働中のクラスタの認証局は作り直せません。";
    AUTHORITY_FILE = 521, Failed,
        "The file for `authority export` or `import` cannot be read or written, or is not a complete copy of an authority. The error shows the cause. Nothing was changed.",
        "`authority export` または `import` のファイルを読み書きできないか、認証局の完全な控えではありません。原因が表示されます。何も変更されていません。";
    AUTHORITY_LOCKED = 522, Refused,
        "The exported authority is encrypted, and the given passphrase or key does not decrypt it. Use the passphrase from the export, or pass the secret key with --identity. The file cannot be read without it.",
        "認証局の控えは暗号化されており、指定された鍵またはパスフレーズでは復号できません。エクスポート時のパスフレーズ、または --identity に対応する秘密鍵が必要です。どちらも失われた場合は誰にも読めません。";
    AUTHORITY_FOREIGN = 523, Refused,
        "The cluster does not trust the authority in the file. It belongs to another cluster, or `tls rotate --ca` has replaced it since the export, or a different key is already next to the inventory. Nodes would refuse the certificates that it signs. Nothing was changed.",
        "ファイルの認証局は、クラスタが信頼しているものではありません。別のクラスタのものか、エクスポート後に `tls rotate --ca` で置き換えられたか、インベントリの隣に別の鍵があります。この認証局が発行する証明書はノードに拒否されます。何も変更されていません。";
    NOT_JOINED = 526, Failed,
        "The machine did not become a slave: its token is damaged, is no longer valid or belongs to another cluster, or no server could enrol it. `token issue` prints a new token. Running `join` again with the same token continues as the same slave.",
        "マシンをスレーブにできませんでした。トークンが壊れているか、失効済みか、別のクラスタのものか、登録できるサーバがありません。`token issue` で新しいトークンを発行できます。同じトークンで `join` をもう一度実行すれば、同じスレーブとして続行します。";
    NOT_ADOPTED = 527, Refused,
        "The slave was not added to the inventory, because its host and the cluster report different facts about it. `status` lists the slaves that joined and where they connect from.",
        "スレーブをインベントリに取り込めませんでした。ホストとクラスタの情報が一致しません。参加したスレーブとその接続元は `status` で確認できます。";
    CONNECTION_TEST_FAILED = 528, Failed,
        "The application's pairs are deployed, but a client on one of its hosts could not use them. Keep the printed URL. Fix the cause that the error or `status` shows, then run `modify app NAME` to repeat the test.",
        "アプリケーションのペアは配備されましたが、いずれかのホストで接続テストに失敗しました。表示された URL は保管してください。エラーまたは `status` が示す原因を取り除いた後、`modify app NAME` でテストをやり直せます。";
    NO_DAEMON = 725, Unreachable,
        "The daemon did not answer on its control socket. `status` shows whether it runs, `logs` its last messages.",
        "デーモンが制御ソケットに応答しません。`status` で稼働状態を、`logs` で直近のログを確認してください。";
    NO_SERVER = 721, Unreachable,
        "No server of the cluster answers. `status` shows the state of each server.",
        "クラスタのどのサーバも応答しないため、読み書きできません。`status` で各サーバの状態を確認してください。";
    DATA_REFUSED = 722, Failed,
        "The operation, or a part of it, was refused. The error shows the reason, and says whether anything was changed.",
        "操作の全部または一部が拒否されました。理由と、変更の有無が表示されます。";
    OUTCOME_UNKNOWN = 723, OutcomeUnknown,
        "The request was sent but not answered; it may have been applied. Read the key before you write it again.",
        "要求は送信されましたが応答がありません。実行されたかどうか不明です。再度書き込む前にキーの値を確認してください。";
    NO_KEY = 724, Failed,
        "The key does not exist in the namespace, or it has expired.",
        "その名前空間に該当するキーはありません。または有効期限が切れています。";
    WRONG_PASSPHRASE = 734, Failed,
        "An encrypted value cannot be read with this passphrase, or what is stored was changed. No part of it is shown. A value whose passphrase is lost cannot be recovered.",
        "このパスフレーズでは暗号化された値を復号できません。または保存されている値が変更されています。値は一切表示されません。パスフレーズを失った値は復元できません。";
    NOT_SAME_VALUE = 735, Failed,
        "The stored number differs from the expected one, and the error shows it. Nothing was changed.",
        "現在の値が比較する値と一致しません。現在の値が表示されます。何も変更されていません。";
    EXPORT_FILE = 727, Failed,
        "The file of an export or import cannot be read or written; the error shows the cause. An export leaves no unfinished file.",
        "エクスポートまたはインポートのファイルを読み書きできません。原因が表示されます。書きかけのエクスポートファイルは残りません。";
    NOT_AN_EXPORT = 728, Usage,
        "The input is not a complete export: a line is unreadable, the format comes from a newer release, or the end is missing. A file is checked before anything is changed. Standard input is imported up to the line shown.",
        "入力が完全なエクスポートではありません。読めない行がある、より新しいリリースの形式である、または末尾が欠けています。ファイルは変更前に検査されます。標準入力は表示された行の手前まで取り込まれます。";
    MIGRATION = 751, Failed,
        "`data migrate` cannot go on; the error shows the cause. The source is unchanged, and applications must keep using it. Fix the cause and run the same command again, which resumes the migration.",
        "`data migrate` を続行できません。原因が表示されます。移行元は変更されていないため、アプリケーションは移行元を使い続けてください。原因を解消して同じコマンドを再実行すると、移行が再開されます。";
    COPY_KEPT = 771, Failed,
        "The source of `data migrate` may have lost keys or writes, so dkc may hold their last copy. The migration has stopped and has kept that copy. Use it, or save it with `data export`. To delete it and copy the source as it is now, add --start-over.",
        "`data migrate` の移行元でキーまたは書き込みが失われたおそれがあるため、dkc にあるデータが最後のコピーである可能性があります。移行を中止し、そのコピーは残してあります。そのまま使うか、`data export` で保存してください。コピーを削除して現在の移行元をコピーし直すには、--start-over を付けます。";
    NO_BACKUP = 313, Unknown,
        "That directory has no backup of this name, or the backup lacks the requested data. `backup list` lists the backups, and --from selects another directory.",
        "そのディレクトリにその名前のバックアップがないか、求められた内容が含まれていません。`backup list` で一覧を表示できます。別のディレクトリは --from で指定します。";
    REPORT_FILE = 741, Failed,
        "The archive of `report` cannot be written, or a file of its name exists. Nothing was changed anywhere; name another file with `--to`.",
        "`report` のアーカイブを書き込めないか、同名のファイルが既にあります。何も変更されていません。`--to` で別のファイルを指定してください。";
    BACKUP_FILE = 731, Failed,
        "The files of a backup cannot be read or written; the error shows the cause. An unfinished backup is called NAME.part and is never mistaken for a complete one.",
        "バックアップのファイルを読み書きできません。原因が表示されます。未完成のバックアップは NAME.part という名前で、完成したものとして扱われることはありません。";
    BACKUP_DAMAGED = 732, Refused,
        "A file of the backup is damaged or missing, belongs to another backup, or comes from a newer release. Nothing was changed, because the whole backup is checked before the first record is restored.",
        "バックアップのファイルが壊れている、欠けている、別のバックアップのものである、またはより新しいリリースの形式です。何も変更されていません。最初のレコードをリストアする前に全体が検査されます。";
    BACKUP_EXISTS = 733, Refused,
        "A backup is never overwritten. Choose another name, or delete the one that is there.",
        "バックアップが上書きされることはありません。別の名前を選ぶか、既存のものを削除してください。";
    BACKUP_RUNS = 753, Failed,
        "The servers keep one consistent snapshot of a cluster at a time, and another backup or export has it. Run the command again when that has ended.",
        "サーバが保持できるクラスタの一貫したスナップショットは一度に一つだけで、別のバックアップまたはエクスポートが使用中です。終了後にコマンドを再実行してください。";
    BACKUP_LOCKED = 736, Refused,
        "The backup is encrypted, and no given key decrypts it. `backup show` lists the public keys it is encrypted to. Pass a file with a matching secret key to --identity. The backup cannot be read without one. Nothing was changed.",
        "バックアップは暗号化されており、復号できる鍵がありません。`backup show` でどの公開鍵に対して暗号化されたかを確認できます。--identity にいずれかの秘密鍵のファイルを指定します。鍵がなければ誰にも読めません。何も変更されていません。";
    BACKUP_NEEDED = 738, Refused,
        "Incremental backups use the files of earlier backups, so a backup that others depend on cannot be deleted. An incremental backup must build on a backup of the same cluster with the same recipients. Nothing was changed.",
        "増分バックアップは以前のバックアップのファイルを使用します。他から必要とされているバックアップは削除されません。また、増分バックアップの元にできるのは、同じクラスターで同じ受信者に対して暗号化されたバックアップだけです。何も変更されていません。";
    BACKUP_TEST = 739, Failed,
        "`backup test` could not run its scratch store, could not restore the backup into it, or found other data there than in the backup. The error shows the cause. Your cluster was not involved. The store is in TMPDIR, or else in /var/tmp, which must allow programs to run.",
        "`backup test` が一時ストアを実行できなかったか、バックアップをリストアできなかったか、リストアしたデータがバックアップと一致しませんでした。原因が表示されます。稼働中のクラスタには影響しません。一時ストアは TMPDIR（未設定の場合は /var/tmp）に作成されるため、そこでプログラムを実行できる必要があります。";
    BACKUP_NODE = 743, Failed,
        "The backup node is installed, but one of its jobs has failed or has no result. The error shows the node's own cause. The node keeps trying. Fix the cause and run `backup enable` again, or remove the node with `backup disable`.",
        "バックアップノードはインストールされましたが、いずれかのジョブが失敗したか、結果がありません。ノードが報告した原因が表示されます。ノードは再試行を続けます。原因を解消して `backup enable` を再実行するか、`backup disable` でノードを削除してください。";
    SCHEDULE = 737, Failed,
        "The systemd units of a schedule for backups cannot be read, written or enabled; the error shows the cause. Backups that are there stay as they are.",
        "バックアップのスケジュール用の systemd ユニットを読み書きできないか、有効にできません。原因が表示されます。既存のバックアップはそのままです。";
    EXEC_FAILED = 730, Failed,
        "The program failed on some hosts; the error shows each host with its exit status.",
        "一部のホストでプログラムが正常終了しませんでした。ホストごとの終了ステータスが表示されます。";
    COPY_FAILED = 742, Failed,
        "`push` or `pull` failed on some hosts, and the error shows why for each. The copy succeeded on the other hosts. An existing file is replaced only by a complete copy.",
        "`push` または `pull` が一部のホストでファイルをコピーできませんでした。ホストごとの理由が表示されます。既存のファイルは完全なファイルによってのみ置き換えられます。他のホストのコピーは完了しています。";
    ENTRY_FILE = 749, Failed,
        "`repair skip` could not save the log entry, so it did not skip it. It never overwrites a file with other content. Choose another file with --to.",
        "`repair skip` はログエントリを保存できなかったため、スキップしませんでした。内容の異なるファイルは上書きされません。--to で別のファイルを指定してください。";
    PLAYGROUND = 740, Failed,
        "dkc could not create or remove the playground; the error shows the cause and the directory. `playground down` removes what is left.",
        "プレイグラウンドの作成または削除に失敗しました。原因が表示されます。残りは表示されたディレクトリにあり、`playground down` で削除できます。";

    SEE_OUTPUT = 170, Failed,
        "The command's output describes the problem; only the exit status signals it.",
        "詳細はコマンドの出力に示されています。終了ステータスのみがエラーを表します。";

    FAILED_BENCH = 720, Failed,
        "`bench` could not start, or some of its requests failed. The error shows the first failure.",
        "`bench` の負荷を開始できなかったか、一部の要求が失敗しました。最初の失敗が表示されます。";

    BUG = 902, Bug,
        "A bug in dkc: an invariant does not hold. Please report it with the message.",
        "dkc の内部で起こり得ない状態が検出されました。メッセージを添えて報告してください。";
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_id_is_unique_and_explained_in_both_languages() {
        let mut seen = std::collections::BTreeSet::new();
        for code in ALL {
            assert!(seen.insert(code.number), "{code} is there twice");
            assert!(code.english.len() > 20, "{code} lacks English");
            assert!(!code.japanese.is_ascii(), "{code} lacks Japanese");
        }
    }

    /// Every id that the inventory crate defines or that a message mentions must have a row here.
    #[test]
    fn every_id_that_the_sources_name_is_in_the_registry() {
        for dir in ["inventory/src", "src"] {
            for (file, text) in sources(std::path::Path::new(dir)) {
                for word in text.split("DKC-E").skip(1) {
                    let digits: String = word.chars().take_while(char::is_ascii_digit).collect();
                    let is_known = digits.len() != 4 || digits == "9999" || find(&digits).is_some();
                    assert!(is_known, "{}: DKC-E{digits} is not in the registry", file.display());
                }
            }
        }
    }

    fn sources(dir: &std::path::Path) -> Vec<(std::path::PathBuf, String)> {
        let mut found = Vec::new();
        for entry in std::fs::read_dir(dir).expect("a directory of sources") {
            let path = entry.expect("an entry").path();
            if path.is_dir() {
                found.extend(sources(&path));
            } else if path.extension().is_some_and(|e| e == "rs") {
                let text = std::fs::read_to_string(&path).expect("text");
                found.push((path, text));
            }
        }
        found
    }

    #[test]
    fn a_code_is_found_by_any_of_its_spellings() {
        for word in ["DKC-E0810", "dkc-e0810", "E0810", "0810", "810"] {
            assert_eq!(find(word).map(|c| c.number), Some(810), "{word}");
        }
        assert_eq!(find("E9999"), None);
        assert_eq!(find("lock"), None);
    }
}
