import { writeSync } from "node:fs";
import { setTimeout } from "node:timers/promises";
import grpc from "@grpc/grpc-js";
import { loadSync } from "@grpc/proto-loader";

const [server, topic, group] = process.argv.slice(2);
const options = { includeDirs: ["../../../proto"], longs: Number, enums: String, defaults: true };
/** @type {import("./generated/consumer").ProtoGrpcType} */
const { duramen } = /** @type {any} */ (grpc.loadPackageDefinition(loadSync("duramen/v1/consumer.proto", options)));
const credentials = grpc.credentials.createInsecure();
const client = new duramen.v1.ConsumerService(server, credentials);

while (true) {
  try {
    const stream = client.consume();
    stream.write({ start: { group, topics: [topic] } });
    for await (const { id, records } of stream) {
      for (const { key, value } of records) writeSync(1, `${key} ${value}\n`);
      stream.write({ commit: id });
    }
  } catch (error) {
    if (error.code !== grpc.status.UNAVAILABLE && error.code !== grpc.status.DEADLINE_EXCEEDED) throw error;
    console.error(error.message);
    await setTimeout(1000);
  }
}
