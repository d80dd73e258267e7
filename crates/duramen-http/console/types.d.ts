// The types of the JSON API. Only the type check uses this file, and it first generates the import from
// docs/openapi.json.

import type { components, paths } from "../../../tests/compat/console/generated/openapi";

type Schemas = components["schemas"];

export type Acl = Schemas["AclJson"];
export type AmqpName = Schemas["AmqpName"];
export type Cluster = Schemas["NodeList"];
export type ClusterHistory = Schemas["ClusterHistory"];
export type ClusterNode = Schemas["NodeRow"];
export type Explanation = Schemas["ExplanationJson"];
export type Failure = Schemas["ErrorJson"];
export type Finding = Schemas["FindingJson"];
export type Group = Schemas["GroupJson"];
export type GroupHistory = Schemas["GroupHistory"];
export type GroupPartition = Schemas["GroupPartitionJson"];
export type GroupRow = Schemas["GroupRow"];
export type LogRecord = Schemas["RecordJson"];
export type Message = Schemas["MessageJson"];
export type NamedPartition = Schemas["PlaceJson"];
export type NewRecord = Schemas["InputNewRecord"];
export type Partition = Schemas["PartitionRow"];
export type Place = Schemas["StoredRecord"];
export type Plan = Schemas["Plan"];
export type QueueExplanation = Schemas["MessageExplanation"];
export type QueueHistory = Schemas["QueueHistory"];
export type Replacement = Schemas["ReplacementJson"];
export type Replica = Schemas["ReplicaRow"];
export type Schema = Schemas["SchemaJson"];
export type Session = Schemas["Session"];
export type SessionState = Schemas["SessionStateJson"];
export type ResetTarget = Schemas["InputTarget"];
export type Setting = Schemas["ConfigJson"];
export type State = Schemas["State"];
export type Subject = Schemas["Subject"];
export type Topic = Schemas["TopicJson"];
export type TopicHistory = Schemas["TopicHistory"];
export type TopicRow = Schemas["TopicRow"];
export type Trace = Schemas["TraceJson"];
export type TraceLine = Schemas["TraceLine"] | Schemas["TraceFailure"];
export type TraceProgress = Schemas["TraceProgress"];
export type TracedMessage = Schemas["TracedMessage"];
export type User = Schemas["UserRow"];

export type History = ClusterHistory | GroupHistory | QueueHistory | TopicHistory;
export type Measure = Exclude<keyof Schemas["NodeHistory"], "node">;
export type Line = LogRecord | Schemas["Status"];

/** A partition of a queue has either counts or an error. */
type Counted = Exclude<Schemas["QueuePartition"], { error: string }>;
type Failed = Extract<Schemas["QueuePartition"], { error: string }>;
export type Queue = Omit<Schemas["QueueJson"], "partitions"> & {
  partitions: (Schemas["QueuePartition"] & Partial<Counted & Failed>)[];
};

/** Removes the names of the variables from a path: "/v1/topics/{topic}" becomes "/v1/topics/{}". */
type Unnamed<Path> = Path extends `${infer Start}{${string}}${infer Rest}` ? `${Start}{}${Unnamed<Rest>}` : Path;

/** Joins the names of an address in the same form. Each name that is not a literal is a variable. */
type Joined<Names> = Names extends readonly [infer Name, ...infer Rest]
  ? `/${string extends Name ? "{}" : Name extends string ? Name : "{}"}${Joined<Rest>}`
  : "";

type Routes = { [Path in keyof paths as Unnamed<Path>]: paths[Path] };
type Json<Content> = { content: { "application/json": Content } };

export type Method = "GET" | "POST" | "PUT" | "PATCH" | "DELETE";

/** The routes that have a method. */
export type Route<M extends Method> = {
  [R in keyof Routes]: Routes[R][Lowercase<M>] extends object ? R : never;
}[keyof Routes];

/** An address whose type remembers its route. The field does not exist at run time. */
export type Address<R> = string & { route: R };
export type AddressOf<Names> = Address<`/v1${Joined<Names>}`>;

/** The JSON that a route accepts. */
export type Body<M extends Method, R extends keyof Routes> = Routes[R][Lowercase<M>] extends {
  requestBody?: Json<infer Content>;
}
  ? Content
  : never;

/** The JSON that a route returns. */
export type Answer<M extends Method, R extends keyof Routes> = Routes[R][Lowercase<M>] extends {
  responses: { 200: Json<infer Content> };
}
  ? Content
  : never;

/** The name of a list, which is also the field that has its rows. */
export type Noun =
  | "acls"
  | "bindings"
  | "connections"
  | "exchanges"
  | "schemas"
  | "sessions"
  | "transactions"
  | "groups"
  | "messages"
  | "partitions"
  | "queues"
  | "topics"
  | "users";
export type ListRoute<N extends Noun> = N extends "bindings" | "messages" | "sessions"
  ? `/v1/queues/{}/${N}`
  : `/v1/${N}`;
export type RowOf<N extends Noun> = Answer<"GET", ListRoute<N>> extends Record<N, (infer Row)[]> ? Row : never;
