import { writeSync } from "node:fs";
import { setTimeout } from "node:timers/promises";
import { promisify } from "node:util";
import grpc from "@grpc/grpc-js";
import { loadSync } from "@grpc/proto-loader";

const [server, topic] = process.argv.slice(2);
const options = { includeDirs: ["../../../proto"], longs: Number, enums: String, defaults: true };
const protos = loadSync(["duramen/v1/admin.proto", "duramen/v1/log.proto"], options);
/** @type {import("./generated/admin").ProtoGrpcType & import("./generated/log").ProtoGrpcType} */
const { duramen } = /** @type {any} */ (grpc.loadPackageDefinition(protos));
const credentials = grpc.credentials.createInsecure();
const admin = new duramen.v1.AdminService(server, credentials);
const client = new duramen.v1.LogService(server, credentials);
const describeTopic = promisify(admin.describeTopic).bind(admin);
const fetch = promisify(client.fetch).bind(client);

const { partitions } = (await retry(() => describeTopic({ name: topic }))).topic;
const ends = [];
for (const partition of partitions.keys()) {
  ends.push((await retry(() => fetch({ topic, partition, position: { last: 0 } }))).highWatermark);
}
for (const [partition, end] of ends.entries()) {
  for (let offset = 0; offset < end;) {
    const position = offset === 0 ? { first: true } : { offset };
    const response = await retry(() => fetch({ topic, partition, position, maxBytes: 65_536 }));
    for (const record of response.records?.records ?? []) {
      if (record.offset < end) writeSync(1, `${record.key} ${record.value}\n`);
    }
    offset = response.nextOffset;
  }
}

/** @type {<T>(call: () => Promise<T>) => Promise<T>} */
async function retry(call) {
  while (true) {
    try {
      return await call();
    } catch (error) {
      if (error.code !== grpc.status.UNAVAILABLE && error.code !== grpc.status.DEADLINE_EXCEEDED) throw error;
      console.error(error.message);
      await setTimeout(1000);
    }
  }
}
