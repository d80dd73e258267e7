// Prints the records of a topic up to an offset with kafkajs: node records.js BROKERS TOPIC LAST
import { randomUUID } from "node:crypto";
import kafkajs from "kafkajs";

const [brokers, topic, last] = process.argv.slice(2);
const kafka = new kafkajs.Kafka({ brokers: brokers.split(","), logLevel: kafkajs.logLevel.NOTHING });
const consumer = kafka.consumer({ groupId: randomUUID(), maxWaitTimeInMs: 100 });
await consumer.connect();
await consumer.subscribe({ topic, fromBeginning: true });
await new Promise((resolve) => {
  consumer.run({
    eachMessage: async ({ message: { offset, key, value } }) => {
      console.log(offset, key.toString("hex"), value.toString("hex"));
      if (Number(offset) >= Number(last)) resolve();
    },
  });
});
await consumer.disconnect();
