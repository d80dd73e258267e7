// Tests the official clients of Amazon SQS and Azure Storage Queue for Node, with a secured cluster.
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { readFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { after, test } from "node:test";
import tls from "node:tls";

import { QueueDoesNotExist, SQS } from "@aws-sdk/client-sqs";
import { QueueServiceClient, StorageSharedKeyCredential } from "@azure/storage-queue";

import { startCluster } from "../node/cluster.js";

const { nodes, ready, stop } = await startCluster(1, "--secure");
after(stop);

const keyFile = join(dirname(ready.token_file), "signing.key");
const login = ["--servers", nodes[0].grpc, "--tls-ca", ready.ca, "--token-file", ready.token_file];
const command = ["user", "key", "create", ready.user, "--signing", "--out", keyFile, "--json", ...login];
const { id } = JSON.parse(execFileSync(process.env.DURAMEN ?? "duramen", command));
const key = readFileSync(keyFile, "utf8").trim();

// This has the effect of NODE_EXTRA_CA_CERTS, which Node reads only when it starts.
const { createSecureContext } = tls;
tls.createSecureContext = (options) => createSecureContext({ ...options, ca: readFileSync(ready.ca) });

test("SQS", async () => {
  const credentials = { accessKeyId: id, secretAccessKey: key };
  const sqs = new SQS({ endpoint: `https://${nodes[0].sqs}`, region: "eu-west-1", credentials });
  const { QueueUrl } = await sqs.createQueue({ QueueName: "orders.fifo", Attributes: { FifoQueue: "true" } });
  const MessageAttributes = { raw: { DataType: "Binary", BinaryValue: Uint8Array.of(0, 255) } };
  const Entries = ["é", "🦀", "é"].map((MessageBody, at) => {
    const MessageDeduplicationId = encodeURI(MessageBody);
    return { Id: `${at}`, MessageBody, MessageGroupId: "g", MessageDeduplicationId, MessageAttributes };
  });
  // The client verifies the checksums of the bodies.
  assert.equal((await sqs.sendMessageBatch({ QueueUrl, Entries })).Successful.length, 3);
  for (const [at, body] of ["é", "é", "🦀"].entries()) {
    const { Messages } = await sqs.receiveMessage({ QueueUrl, WaitTimeSeconds: 20, MessageAttributeNames: ["All"] });
    const [{ Body, ReceiptHandle, MessageAttributes: received }] = Messages;
    assert.deepEqual([Body, [...received.raw.BinaryValue]], [body, [0, 255]]);
    if (at === 0) await sqs.changeMessageVisibility({ QueueUrl, ReceiptHandle, VisibilityTimeout: 0 });
    else await sqs.deleteMessage({ QueueUrl, ReceiptHandle });
  }
  assert.equal((await sqs.receiveMessage({ QueueUrl })).Messages, undefined);
  await sqs.deleteQueue({ QueueUrl });
  await assert.rejects(sqs.getQueueUrl({ QueueName: "orders.fifo" }), QueueDoesNotExist);
  sqs.destroy();
});

test("Azure Storage Queue", async () => {
  const service = new QueueServiceClient(`https://${nodes[0].azure}/${id}`, new StorageSharedKeyCredential(id, btoa(key)));
  const queue = service.getQueueClient("jobs");
  await queue.create({ metadata: { a1: "digit", a_: "underscore" } });
  assert.equal((await queue.createIfNotExists()).succeeded, false);
  await queue.sendMessage("<first> & é");
  const { messageId, popReceipt } = await queue.sendMessage("second", { visibilityTimeout: 600 });
  await queue.updateMessage(messageId, popReceipt, "updated", 0);
  const texts = (items) => items.map((item) => item.messageText);
  assert.deepEqual(texts((await queue.peekMessages({ numberOfMessages: 32 })).peekedMessageItems), ["<first> & é", "updated"]);
  const { receivedMessageItems: items } = await queue.receiveMessages({ numberOfMessages: 32 });
  assert.deepEqual(texts(items), ["<first> & é", "updated"]);
  await queue.deleteMessage(items[0].messageId, items[0].popReceipt);
  assert.equal((await queue.getProperties()).approximateMessagesCount, 1);
  await queue.clearMessages();
  const { value } = await service.listQueues({ prefix: "job", includeMetadata: true }).next();
  assert.deepEqual([value.name, value.metadata], ["jobs", { a1: "digit", a_: "underscore" }]);
  await queue.delete();
  assert.equal(await queue.exists(), false);
});
