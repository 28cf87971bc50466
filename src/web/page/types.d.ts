// What the shell sends: ../clusters.rs, ../jobs.rs, ../listings.rs, ../mod.rs, ui/remote.rs and the
// inventory's live/history.rs. The types of forms follow at the end.

type Amount = number | null | undefined;
type Content = Node | string | number | false | null | undefined | Content[];
type Attributes = Record<string, string | number | boolean | undefined>;

interface Trouble {
  kind: string;
  id: string;
  severity: string;
  subject: string;
  what: string;
  since_s?: number;
  advice?: string;
}
interface Server {
  number: number;
  address: string;
  state: string;
  severity: string | null;
  leads: Amount;
  replicas: Amount;
  reads_per_s: Amount;
  writes_per_s: Amount;
  p99_us: Amount;
  memory_bytes: Amount;
  disk_free_bytes: Amount;
  node: Amount;
  round_trips_us: Record<number, Amount>;
}
interface Slave {
  id: number;
  address: string | null;
  state: string;
  pairs?: string[];
  is_backup_node?: boolean;
  clients: Amount;
  operations_per_s: Amount;
  p99_us: Amount;
}
interface Tablet {
  id: number;
  slots: [first: number, count: number];
  leader: number | null;
  voters: number[];
  learners: number[];
  bytes: number;
  operations_per_s: Amount;
}
interface Merge {
  tablets_done: number;
  tablets: number;
  bytes_done: number;
  bytes: number;
  seconds_left?: number;
}
interface Activity {
  slow_commands: {
    slave: number;
    at_ms: number;
    took_us: number;
    command: string;
    key: string;
    namespace: string;
    client: string;
  }[];
  hot_keys: { key: string; namespace: string; requests_per_s: number }[];
  big_keys: { key: string; namespace: string; bytes: number }[];
  busy_clients: {
    slave: number;
    client: string;
    name: string;
    requests_per_s: number;
    bytes_per_s: number;
  }[];
}
interface Application {
  application: string;
  namespace: string;
  addresses: string[];
  access: string;
  quota: string | null;
  hosts: string[];
}
interface Backups {
  place: string;
  every_s: number;
  backup_ms: Amount;
  changes_ms: Amount;
  test_ms: Amount;
}
interface Cluster {
  applications: Application[];
  backups: Backups | null;
  name: string;
  state: string;
  verdict: string;
  tolerates: Amount;
  troubles: Trouble[];
  merge: Merge | null;
  servers: Server[];
  slaves: Slave[];
  tablets: Tablet[];
  activity?: Activity | null;
}

interface Sample {
  covered_ms: number;
  operations: number;
  p50_us: number;
  p99_us: number;
  p99_9_us: number;
  bytes: number;
  memory_bytes: number;
  disk_bytes: number;
  leaders_moved: number;
  refusals: Record<string, number>;
}
interface Past {
  from_s: number;
  step_s: number;
  nodes: { node: string; samples: (Sample | null)[] }[];
  heat: number[][];
  hottest: { slot: number; operations: number } | null;
  events: { at_s: number; what: string }[];
  missing: string[];
}

interface Job {
  id: number;
  line: string;
  state: string;
  file: string | null;
}
interface Question {
  number: number;
  text: string;
  word: string | null;
  details: string | null;
}
interface Transcript {
  text: string;
  advice: string[];
  question: Question | null;
  progress: Record<string, { done: number; total: number; text: string }>;
}
interface Inventory {
  clusters: string[];
  hosts: string[];
  applications: string[];
  groups: string[];
  parameters: string[];
  jobs: Job[];
  is_terminal_asking: boolean;
}

interface SlaveRow {
  id: number;
  cluster: string;
  host: string | null;
}
interface PairRow {
  listen: string;
  protocol: string;
  "name space": string;
}
interface BackupRow {
  backup: string;
  cluster: string;
  time: string;
  description: string;
}
interface TokenRow {
  id: string;
  label: string;
  state: string;
}

/** The text of each field of a form, by option. */
type Values = Record<string, string>;
interface Choice {
  value: string;
  text: string;
}
interface Source {
  dependsOn?: string;
  load: (argument: string) => Promise<Choice[]>;
}
interface Chooser {
  element: HTMLElement;
  offer: (choices: Choice[], chosen: string) => void;
}
interface FieldView {
  element: HTMLElement;
  refresh?: () => void;
}
interface Field {
  option: string;
  label: string;
  kind?: string;
  required?: boolean;
  example?: string;
  /** Names a list of the inventory (see fields.js) or one of the sources in choices.js. */
  from?: string;
  choices?: string[];
  is_further?: boolean;
}
interface Form {
  group: string;
  title: string;
  command: string;
  fields: Field[];
  is_declared: boolean;
}
