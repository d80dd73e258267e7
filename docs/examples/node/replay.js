import { writeSync } from "node:fs";
import { setTimeout } from "node:timers/promises";
import { promisify } from "node:util";
import grpc from "@grpc/grpc-js";
import { loadSync } from "@grpc/proto-loader";

const [server, topic, from, to] = process.argv.slice(2);
const options = { includeDirs: ["../../../proto"], longs: Number, enums: String, defaults: true };
/** @type {import("./generated/log").ProtoGrpcType} */
const { duramen } = /** @type {any} */ (grpc.loadPackageDefinition(loadSync("duramen/v1/log.proto", options)));
const credentials = grpc.credentials.createInsecure();
const client = new duramen.v1.LogService(server, credentials);
const fetch = promisify(client.fetch).bind(client);

for (let offset = Number(from); offset < Number(to);) {
  try {
    const response = await fetch({ topic, partition: 0, position: { offset }, maxBytes: 65_536, maxWaitMs: 10_000 });
    for (const record of response.records?.records ?? []) {
      if (record.offset < Number(to)) writeSync(1, `${record.key} ${record.value}\n`);
    }
    offset = response.nextOffset;
  } catch (error) {
    if (error.code !== grpc.status.UNAVAILABLE && error.code !== grpc.status.DEADLINE_EXCEEDED) throw error;
    console.error(error.message);
    await setTimeout(1000);
  }
}
