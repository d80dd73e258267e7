// The objects of the JSON API that the console reads. Only the type check uses this file.

type Figure = number | null;
type Samples = Figure[];

export interface Session {
  security: string;
  user: string | null;
  admin: boolean;
  needs_login: boolean;
  node: number;
  version: string;
}

export interface Subject {
  node?: number;
  topic?: string;
  partition?: number;
  group?: string;
  queue?: string;
}
export interface Finding {
  severity: "critical" | "warning" | "note";
  check: string;
  problem: string;
  advice: string;
  affected: string[];
  subjects: Subject[];
  omitted: number;
}

export interface History {
  start: number;
  step_ms: number;
  nodes_missing: number[];
}
export type Measure =
  | "records_per_second"
  | "bytes_per_second"
  | "read_bytes_per_second"
  | "produce_p99_ms"
  | "sync_p99_ms"
  | "disk_free_bytes";
export interface ClusterHistory extends History {
  nodes: ({ node: number } & Record<Measure, Samples>)[];
}
export interface TopicHistory extends History {
  records_per_second: Samples;
  bytes_per_second: Samples;
}
export interface GroupHistory extends History {
  lag_records: Samples;
  lag_seconds: Samples;
}

export interface ClusterNode {
  node: number;
  grpc: string;
  http: string;
  rack: string;
  version: string;
  alive: boolean;
  metadata_voter: boolean;
  leaders: Figure;
  replicas: Figure;
  leaving: boolean;
  disk_full: boolean;
  report?: {
    reaches: number[];
    bytes: Figure;
    free_bytes: Figure;
    sync_p99_ms: Figure;
    records_per_second: Figure;
  } | null;
}
export interface Cluster {
  this_node: number;
  controller: Figure;
  nodes: ClusterNode[];
}

export interface Setting {
  name: string;
  value: string;
  explicit: boolean;
  documentation: string;
}
export interface Replacement {
  from: number;
  to: number;
  state: string;
}
export interface TopicRow {
  name: string;
  partitions: number;
  replication_factor: number;
  records: Figure;
  bytes: Figure;
  records_per_second: Figure;
  bytes_per_second: Figure;
  in_sync_min: Figure;
  under_replicated: number;
  leaderless: number;
}
export interface Topic {
  name: string;
  replication_factor: number;
  config: Setting[];
  partitions: {
    partition: number;
    leader: Figure;
    leader_epoch: Figure;
    replicas: number[];
    in_sync: number[];
    log_start_offset: Figure;
    high_watermark: Figure;
  }[];
}
export interface Replica {
  node: number;
  role: string | null;
  in_sync: boolean | null;
  term: Figure;
  last_entry: Figure;
  lag_entries: Figure;
  synced_ago_ms: Figure;
  bytes: Figure;
  problem: string | null;
}
export interface Partition {
  topic: string;
  partition: number;
  leader: Figure;
  term: Figure;
  log_start_offset: Figure;
  high_watermark: Figure;
  bytes: Figure;
  healthy: boolean;
  replacement: Replacement | null;
  replicas: Replica[];
}

export interface Place {
  topic: string;
  partition: number;
  offset: number;
}
export interface LogRecord extends Place {
  timestamp: number;
  key: string | null;
  key_encoding?: string;
  value: string | null;
  value_encoding?: string;
  headers: [string, string | null, string?][];
  value_bytes: Figure;
  truncated: boolean;
  decoded?: { schema_id: number; format: string; text: string };
}
export interface Progress {
  examined: number;
  matched: number;
  skipped: number;
  remaining: number;
  position: string;
}
export interface End extends Progress {
  reason: string;
  error: { error: string; text: string; hint: string | null } | null;
}
export type Line = LogRecord | { progress: Progress } | { end: End };

export interface Reason {
  code: string;
  text: string;
}
export interface NamedPartition {
  topic: string;
  partition: number;
}
export interface GroupRow {
  group: string;
  phase: string;
  members: number;
  offsets: number;
  lag_records: Figure;
  lag_ms_max: Figure;
  problem: Reason | null;
}
export interface Member {
  member: string;
  instance: string | null;
  client: string;
  away: boolean;
  reads: NamedPartition[];
  gives_back: NamedPartition[];
  heard_ago_ms: Figure;
}
export interface GroupPartition extends NamedPartition {
  member: string | null;
  committed: Figure;
  committed_at: Figure;
  high_watermark: Figure;
  lag_records: Figure;
  lag_ms: Figure;
  reason: Reason | null;
}
export interface Group {
  group: string;
  phase: string;
  coordinator: Figure;
  lag_records: Figure;
  lag_ms_max: Figure;
  reasons: Reason[];
  members: Member[];
  partitions: GroupPartition[];
}
export interface Plan {
  members: number;
  members_must_stop: boolean;
  skipped: (NamedPartition & { reason: string })[];
  partitions: (NamedPartition & {
    now: Figure;
    then: number;
    asked_for: Figure;
    log_start_offset: number;
    high_watermark: number;
  })[];
}

export type State = "ready" | "leased" | "waiting" | "dead" | "parked";
export type Counts = Record<State | "backlog", number | undefined> & { oldest: Figure };
export interface QueueRow extends Counts {
  name: string;
  topics: { topic: string }[];
  workers: number;
  is_complete: boolean;
}
export interface Job {
  action: string;
  state: string;
  processed: number;
  total: number;
}
export interface Queue {
  name: string;
  topics: { topic: string }[];
  settings: Setting[];
  job: Job | null;
  partitions: (NamedPartition & Counts & { workers?: string[]; error?: string })[];
}
export interface Message extends LogRecord {
  state: State;
  deliveries: number;
  failures: number;
  redrives: number;
  time: Figure;
  worker: string | null;
  cause: string | null;
  error: string | null;
}
export interface QueueExplanation extends NamedPartition {
  reason: string;
  text: string;
  history: { time: number; text: string }[];
}

export interface Explanation {
  reason: string;
  answer: string;
  advice: string | null;
  command: string | null;
  record: (Place & { timestamp: Figure }) | null;
  checks: { question: string; result: "ok" | "problem" | "unknown" | "skipped"; evidence: string }[];
}

export interface User {
  user: string;
  admin: boolean;
  has_password: boolean;
  created_at: string;
  keys: { id: string; created_at: string }[];
}
export interface Acl {
  user: string;
  permission: string;
  operation: string;
  kind: string;
  name: string;
  pattern: string;
  host: string;
}
