// The documented scenarios of @azure/service-bus.
import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { createInterface } from "node:readline";
import { after, before, test } from "node:test";
import { ServiceBusAdministrationClient, ServiceBusClient } from "@azure/service-bus";
import Long from "long";

const LIMIT = { timeout: 30_000 };
const MANUAL = { maxAutoLockRenewalDurationInMs: 0 };
const cluster = spawn(process.env.DURAMEN, ["dev", "--json", "--port", "0"], { stdio: ["ignore", "pipe", "inherit"] });
let address = "";
/** @type {ServiceBusAdministrationClient} */
let admin;

before(async () => {
  for await (const line of createInterface({ input: cluster.stdout })) {
    const event = JSON.parse(line);
    address ||= event.servicebus;
    if (event.event === "ready") break;
  }
  cluster.stdout.resume();
  admin = new ServiceBusAdministrationClient(address);
}, LIMIT);
after(() => cluster.kill());

/** The links open at their first use. */
function connect(name) {
  const client = new ServiceBusClient(address, { retryOptions: { maxRetries: 0, timeoutInMs: 20_000 } });
  const dead = client.createReceiver(name, { ...MANUAL, subQueueType: "deadLetter" });
  return { name, client, dead, sender: client.createSender(name), receiver: client.createReceiver(name, MANUAL) };
}

/** @param {(links: ReturnType<typeof connect>) => Promise<void>} run */
function scenario(title, run) {
  test(title, LIMIT, (t) => {
    const links = connect(title.replaceAll(" ", "-"));
    t.after(() => links.client.close(), LIMIT);
    return run(links);
  });
}

async function expect(receiver, body) {
  const [message] = await receiver.receiveMessages(1, { maxWaitTimeInMs: 20_000 });
  assert.deepEqual(message?.body, body);
  return message;
}

async function peek(receiver) {
  return (await receiver.peekMessages(100, { fromSequenceNumber: Long.ZERO })).map((it) => it.body);
}

scenario("large message with properties", async ({ sender, receiver }) => {
  const sent = {
    body: "x".repeat(200_000),
    messageId: "id",
    subject: "s",
    applicationProperties: { n: 1.5, flag: true },
  };
  await sender.sendMessages(sent);
  const got = await expect(receiver, sent.body);
  for (const key in sent) assert.deepEqual(got[key], sent[key]);
  assert(got.lockedUntilUtc > got.enqueuedTimeUtc);
  await receiver.completeMessage(got);
  assert.deepEqual(await peek(receiver), []);
});

scenario("batch and peek and delete", async ({ name, client, sender }) => {
  await sender.sendMessages([{ body: "a" }, { body: "b" }]);
  const receiver = client.createReceiver(name, { receiveMode: "receiveAndDelete" });
  assert.deepEqual(await peek(receiver), ["a", "b"]);
  await expect(receiver, "a");
  await expect(receiver, "b");
  assert.deepEqual(await peek(receiver), []);
});

scenario("drain without messages", async ({ sender, receiver }) => {
  assert.deepEqual(await receiver.receiveMessages(10, { maxWaitTimeInMs: 200 }), []);
  await sender.sendMessages({ body: "a" });
  await expect(receiver, "a");
});

scenario("subscribe beyond the window of a channel", async ({ sender, receiver }) => {
  const missing = new Set(Array(2500).keys());
  await sender.sendMessages([...missing].map((body) => ({ body })));
  await new Promise((resolve, reject) => {
    const processMessage = async (message) => {
      await receiver.completeMessage(message);
      assert(missing.delete(message.body));
      if (missing.size === 0) resolve(null);
    };
    receiver.subscribe(
      { processMessage, processError: async (it) => reject(it.error) },
      { autoCompleteMessages: false, maxConcurrentCalls: 100 },
    );
  });
});

scenario("abandon and renew", async ({ sender, receiver }) => {
  await sender.sendMessages({ body: "a" });
  await receiver.abandonMessage(await expect(receiver, "a"), { tries: 1 });
  const got = await expect(receiver, "a");
  assert.deepEqual([got.deliveryCount, got.applicationProperties.tries], [1, 1]);
  assert(got.lockedUntilUtc <= (await receiver.renewMessageLock(got)));
});

scenario("lost lock", async ({ name, client, sender, receiver }) => {
  await admin.createQueue(name, { lockDuration: "PT5S" });
  await sender.sendMessages({ body: "a" });
  const first = await expect(receiver, "a");
  await expect(client.createReceiver(name, MANUAL), "a");
  await assert.rejects(receiver.completeMessage(first), { code: "MessageLockLost" });
});

scenario("dead letter", async ({ sender, receiver, dead }) => {
  await sender.sendMessages({ body: "a" });
  await receiver.deadLetterMessage(await expect(receiver, "a"), {
    deadLetterReason: "bad",
    deadLetterErrorDescription: "very",
  });
  assert.equal((await expect(dead, "a")).deadLetterReason, "bad");
});

scenario("deferral", async ({ sender, receiver }) => {
  await sender.sendMessages({ body: "a" });
  const got = await expect(receiver, "a");
  await receiver.deferMessage(got);
  const [again] = await receiver.receiveDeferredMessages(got.sequenceNumber);
  assert.equal(again.state, "deferred");
  await receiver.completeMessage(again);
  assert.deepEqual(await peek(receiver), []);
});

scenario("schedule and cancel", async ({ sender, receiver }) => {
  await sender.cancelScheduledMessages(
    await sender.scheduleMessages({ body: "never" }, new Date(Date.now() + 3_600_000)),
  );
  await sender.scheduleMessages({ body: "soon" }, new Date(Date.now() + 1000));
  assert.deepEqual(await peek(receiver), ["soon"]);
  await expect(receiver, "soon");
});

scenario("time to live", async ({ name, sender, receiver, dead }) => {
  await admin.createQueue(name, { deadLetteringOnMessageExpiration: true });
  await sender.sendMessages({ body: "a", timeToLive: 1 });
  while ((await peek(receiver)).length > 0);
  assert.equal((await expect(dead, "a")).deadLetterReason, "TTLExpiredException");
});

scenario("duplicates", async ({ name, sender, receiver }) => {
  await admin.createQueue(name, { requiresDuplicateDetection: true });
  for (const body of "aab") await sender.sendMessages({ body, messageId: body });
  assert.deepEqual(await peek(receiver), ["a", "b"]);
});

scenario("rules", async ({ name, client, sender }) => {
  await admin.createTopic(name);
  await admin.createSubscription(name, "s");
  await admin.createRule(name, "s", "red", { subject: "red" });
  const rules = client.createRuleManager(name, "s");
  await rules.deleteRule("$Default");
  await rules.createRule("blue", { sqlExpression: "sys.Label LIKE 'b%'" }, { sqlExpression: "SET seen = 'yes'" });
  const names = [];
  for await (const rule of rules.listRules()) names.push(rule.name);
  assert.deepEqual(names.sort(), ["blue", "red"]);
  for (const body of ["green", "red", "blue"]) await sender.sendMessages({ body, subject: body });
  const receiver = client.createReceiver(name, "s", MANUAL);
  await expect(receiver, "red");
  assert.equal((await expect(receiver, "blue")).applicationProperties.seen, "yes");
});

scenario("forwarding", async ({ name, client, sender }) => {
  await admin.createQueue("target");
  await admin.createQueue(name, { forwardTo: "target" });
  await sender.sendMessages({ body: "a" });
  await expect(client.createReceiver("target", MANUAL), "a");
});

scenario("sessions", async ({ name, client, sender }) => {
  await admin.createQueue(name, { requiresSession: true });
  await sender.sendMessages({ body: "a", sessionId: "s" });
  const session = await client.acceptNextSession(name, MANUAL);
  assert.equal(session.sessionId, "s");
  await session.completeMessage(await expect(session, "a"));
  await session.setSessionState({ step: 7 });
  assert(session.sessionLockedUntilUtc <= (await session.renewSessionLock()));
  await assert.rejects(client.acceptSession(name, "s"), { code: "SessionCannotBeLocked" });
  await session.close();
  assert.deepEqual(await (await client.acceptSession(name, "s", MANUAL)).getSessionState(), { step: 7 });
});

scenario("administration", async ({ name, sender }) => {
  await admin.updateQueue(Object.assign(await admin.createQueue(name), { maxDeliveryCount: 3 }));
  assert.equal((await admin.getQueue(name)).maxDeliveryCount, 3);
  await assert.rejects(admin.createQueue(name), { statusCode: 409 });
  assert((await admin.listQueues().byPage().next()).value.some((it) => it.name === name));
  await sender.sendMessages({ body: "a" });
  assert.equal((await admin.getQueueRuntimeProperties(name)).activeMessageCount, 1);
  await admin.deleteQueue(name);
  assert.equal(await admin.queueExists(name), false);
});
