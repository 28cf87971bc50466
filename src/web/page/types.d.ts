// What the shell sends: ../clusters.rs, ../jobs.rs, ../mod.rs, ui/remote.rs and the inventory's live/past.rs.

type Amount = number | null | undefined;
type Content = Node | string | number | false | null | undefined | Content[];
type Attributes = Record<string, string | number | boolean | undefined>;

interface Trouble {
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
interface Cluster {
  name: string;
  state: string;
  verdict: string;
  tolerates: Amount;
  troubles: Trouble[];
  merge: Merge | null;
  servers: Server[];
  slaves: Slave[];
  tablets: Tablet[];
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
  question: Question | null;
  progress: Record<string, { done: number; total: number; text: string }>;
}
interface Inventory {
  clusters: string[];
  hosts: string[];
  groups: string[];
  parameters: string[];
  jobs: Job[];
  is_terminal_asking: boolean;
}
interface Field {
  option: string;
  label: string;
  kind?: string;
  required?: boolean;
  example?: string;
  from?: "clusters" | "hosts" | "groups" | "parameters";
}
interface Form {
  group: string;
  title: string;
  command: string;
  fields: Field[];
}
