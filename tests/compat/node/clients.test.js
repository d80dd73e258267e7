// Checks that clients for Node.js work unchanged: node --test
import assert from "node:assert/strict";
import { test } from "node:test";
import kafkajs from "kafkajs";
import { startCluster } from "./cluster.js";

const RECORDS = 500;

test("kafkajs gets back what it produced", async (context) => {
  const cluster = await startCluster(3);
  context.after(() => cluster.stop());
  const kafka = new kafkajs.Kafka({ brokers: cluster.kafka, logLevel: kafkajs.logLevel.ERROR });
  const admin = kafka.admin();
  await admin.connect();
  await admin.createTopics({ waitForLeaders: true, topics: [{ topic: "elms", numPartitions: 3 }] });
  const producer = kafka.producer({ idempotent: true });
  await producer.connect();
  const value = (number) => `value ${number}`;
  const messages = Array.from({ length: RECORDS }, (_, number) => ({
    key: `${number}`,
    value: value(number),
    headers: { number: `${number}` },
  }));
  await producer.send({ topic: "elms", messages, compression: kafkajs.CompressionTypes.GZIP });
  await producer.disconnect();
  const consumer = kafka.consumer({ groupId: "elms" });
  await consumer.connect();
  await consumer.subscribe({ topic: "elms", fromBeginning: true });
  const seen = new Map();
  await new Promise((resolve, reject) => {
    setTimeout(() => reject(new Error(`${seen.size} records`)), 60_000).unref();
    consumer.run({
      eachMessage: async ({ message }) => {
        seen.set(message.value.toString(), message.headers.number.toString());
        if (seen.size === RECORDS) resolve();
      },
    });
  });
  for (let number = 0; number < RECORDS; number++) {
    assert.equal(seen.get(value(number)), `${number}`);
  }
  await consumer.disconnect();
  const groups = await admin.listGroups();
  assert.ok(groups.groups.some((group) => group.groupId === "elms"));
  await admin.resetOffsets({ groupId: "elms", topic: "elms" });
  const [{ partitions }] = await admin.fetchOffsets({ groupId: "elms", topics: ["elms"] });
  assert.deepEqual(partitions.map((it) => it.offset), ["-1", "-1", "-1"]);
  await admin.disconnect();
});

test("kafkajs sends bursts of 60 MB, each in one request", { timeout: 180_000 }, async (context) => {
  const cluster = await startCluster(1);
  const kafka = new kafkajs.Kafka({ brokers: cluster.kafka, logLevel: kafkajs.logLevel.ERROR });
  const [admin, producer] = [kafka.admin(), kafka.producer()];
  context.after(() => Promise.all([admin.disconnect(), producer.disconnect()]).finally(() => cluster.stop()));
  await Promise.all([admin.connect(), producer.connect()]);
  await admin.createTopics({ waitForLeaders: true, topics: [{ topic: "bursts", numPartitions: 64 }] });
  const messages = Array(6000).fill({ value: Buffer.alloc(10_000) });
  for (let burst = 0; burst < 20; burst++) await producer.send({ topic: "bursts", messages });
  const ends = await admin.fetchTopicOffsets("bursts");
  assert.equal(ends.reduce((sum, end) => sum + Number(end.high), 0), 20 * messages.length);
});
