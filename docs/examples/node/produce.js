import { writeSync } from "node:fs";
import { setTimeout } from "node:timers/promises";
import { promisify } from "node:util";
import grpc from "@grpc/grpc-js";
import { loadSync } from "@grpc/proto-loader";

const [server, topic] = process.argv.slice(2);
const options = { includeDirs: ["../../../proto"], longs: Number, enums: String, defaults: true };
/** @type {import("./generated/log").ProtoGrpcType} */
const { duramen } = /** @type {any} */ (grpc.loadPackageDefinition(loadSync("duramen/v1/log.proto", options)));
const credentials = grpc.credentials.createInsecure();
const client = new duramen.v1.LogService(server, credentials);
const publish = promisify(client.publish).bind(client);

for (let next = 0; next < 50_000;) {
  const records = [];
  for (let n = next; n < next + 500; n++) {
    records.push({ key: Buffer.from(`customer-${n % 1000}`), value: Buffer.from(`order-${n}`) });
  }
  try {
    const response = await publish({ topic, records });
    for (const { partition, offset } of response.records) writeSync(1, `partition ${partition} offset ${offset}\n`);
    next += records.length;
  } catch (error) {
    if (error.code !== grpc.status.UNAVAILABLE && error.code !== grpc.status.DEADLINE_EXCEEDED) throw error;
    console.error(error.message);
    await setTimeout(1000);
  }
}
