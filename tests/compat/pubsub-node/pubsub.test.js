// Checks that Google's client of Pub/Sub for Node.js works unchanged: node --test
import assert from "node:assert/strict";
import { after, test } from "node:test";
import { PubSub } from "@google-cloud/pubsub";
import { startCluster } from "../node/cluster.js";

const OPTIONS = { timeout: 120_000 };
const cluster = await startCluster(3);
process.env.PUBSUB_EMULATOR_HOST = cluster.nodes[0].pubsub;
process.env.METADATA_SERVER_DETECTION = "none";
const pubsub = new PubSub({ projectId: "test" });
after(async () => {
  await pubsub.close();
  await cluster.stop();
});

/** Receives and acknowledges messages, and then closes the subscription's streams. */
async function receive(subscription, count) {
  const received = [];
  await new Promise((resolve, reject) => {
    subscription.on("error", reject);
    subscription.on("message", (message) => {
      message.ack();
      if (received.push(message) === count) resolve();
    });
  });
  await subscription.close();
  subscription.removeAllListeners();
  return received;
}

test("messages arrive with their ids, in the order of their keys", OPTIONS, async () => {
  await pubsub.createTopic("elms");
  const topic = pubsub.topic("elms", { messageOrdering: true });
  const [subscription] = await topic.createSubscription("elms", { enableMessageOrdering: true });
  const sent = Array.from({ length: 2000 }, (_, number) => ({
    data: Buffer.from(`value ${number}`),
    orderingKey: `${number % 100}`,
    attributes: { number: `${number}` },
  }));
  const ids = await Promise.all(sent.map((message) => topic.publishMessage(message)));
  const last = new Map();
  for (const message of await receive(subscription, sent.length)) {
    const number = Number(message.attributes.number);
    assert.deepEqual([message.id, message.data], [ids[number], sent[number].data]);
    assert.equal(number, (last.get(message.orderingKey) ?? (number % 100) - 100) + 100);
    last.set(message.orderingKey, number);
  }
});

test("a filtered message is forwarded after five nacks", OPTIONS, async () => {
  const [[topic], [dead]] = await Promise.all(["oaks", "dead"].map((it) => pubsub.createTopic(it)));
  const [letters] = await dead.createSubscription("letters");
  const deadLetterPolicy = { deadLetterTopic: dead.name, maxDeliveryAttempts: 5 };
  const [subscription] = await topic.createSubscription("oaks", { deadLetterPolicy, filter: "attributes:bad" });
  const attempts = [];
  subscription.on("message", (message) => {
    attempts.push(message.deliveryAttempt);
    message.nack();
  });
  await topic.publishMessage({ data: Buffer.from("good") });
  await topic.publishMessage({ data: Buffer.from("poison"), attributes: { bad: "" } });
  const [letter] = await receive(letters, 1);
  await subscription.close();
  assert.deepEqual([letter.data.toString(), attempts], ["poison", [1, 2, 3, 4, 5]]);
});

test("a subscription is changed, rewound to a snapshot and deleted", OPTIONS, async () => {
  const [topic] = await pubsub.createTopic("firs");
  const [subscription] = await topic.createSubscription("firs");
  await subscription.setMetadata({ ackDeadlineSeconds: 30 });
  assert.equal((await subscription.getMetadata())[0].ackDeadlineSeconds, 30);
  await subscription.createSnapshot("start");
  const id = await topic.publishMessage({ json: { a: 1 } });
  assert.equal((await receive(subscription, 1))[0].id, id);
  await subscription.seek("start");
  assert.equal((await receive(pubsub.subscription("firs"), 1))[0].id, id);
  await subscription.delete();
  assert.deepEqual([await subscription.exists(), await topic.exists()], [[false], [true]]);
});
