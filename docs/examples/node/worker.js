import { writeFile } from "node:fs";
import { setTimeout } from "node:timers/promises";
import { promisify } from "node:util";
import grpc from "@grpc/grpc-js";
import { loadSync } from "@grpc/proto-loader";

const [server, queue] = process.argv.slice(2);
const options = { includeDirs: ["../../../proto"], longs: Number, enums: String, defaults: true };
/** @type {import("./generated/queue").ProtoGrpcType} */
const { duramen } = /** @type {any} */ (grpc.loadPackageDefinition(loadSync("duramen/v1/queue.proto", options)));
const credentials = grpc.credentials.createInsecure();
const client = new duramen.v1.QueueService(server, credentials);
const receive = promisify(client.receive).bind(client);
const settle = promisify(client.settle).bind(client);

while (true) {
  let renewal;
  try {
    const { messages, leaseMs } = await receive({ queue, maxMessages: 100, maxWaitMs: 10_000 });
    if (messages.length === 0) continue;
    /** @param {import("./generated/duramen/v1/Outcome").Outcome} outcome */
    const settleAll = (outcome) =>
      settle({ queue, settlements: messages.map(({ receipt }) => ({ receipt, outcome })) });
    renewal = setInterval(() => settleAll("OUTCOME_EXTEND").catch(console.error), leaseMs / 3);
    for (const { record } of messages) {
      await promisify(writeFile)(1, `${record.key} ${record.value}\n`); // Your handler goes here.
    }
    const { applied, results } = await settleAll("OUTCOME_DONE");
    for (const [i, outcome] of applied.entries()) {
      if (outcome !== "APPLIED_OUTCOME_DONE") console.error(`offset ${messages[i].record.offset}: ${results[i]}`);
    }
  } catch (error) {
    if (error.code !== grpc.status.UNAVAILABLE && error.code !== grpc.status.DEADLINE_EXCEEDED) throw error;
    console.error(error.message);
    await setTimeout(1000);
  } finally {
    clearInterval(renewal);
  }
}
