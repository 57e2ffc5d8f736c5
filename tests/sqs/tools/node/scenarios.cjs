// Usage: node scenarios.cjs ENDPOINT SCENARIO QUEUE_URL [DEAD_LETTER_QUEUE_URL]
// Each scenario sends with the AWS SDK, consumes with sqs-consumer, and exits with 0 if its assertions hold.
"use strict";

const assert = require("node:assert/strict");
const { SQSClient, SendMessageBatchCommand } = require("@aws-sdk/client-sqs");
const { Consumer } = require("sqs-consumer");

const [endpoint, scenario, queueUrl, deadLetterUrl] = process.argv.slice(2);
assert.ok(endpoint, "an explicit endpoint is required");
const newClient = () => new SQSClient({ endpoint });

const numbered = (count, prefix = "message") => Array.from({ length: count }, (_, i) => `${prefix} ${i} é世😀`);
const bodies = (messages) => messages.map((message) => message.Body);
const receiveCount = (message) => Number(message.Attributes.ApproximateReceiveCount);

async function send(entries) {
  const sqs = newClient();
  for (let start = 0; start < entries.length; start += 10) {
    const Entries = entries.slice(start, start + 10).map((entry, i) => ({ Id: `${i}`, ...entry }));
    const result = await sqs.send(new SendMessageBatchCommand({ QueueUrl: queueUrl, Entries }));
    assert.equal(result.Successful.length, Entries.length, JSON.stringify(result.Failed));
  }
}

// An error from the server ends the process, since sqs-consumer would otherwise retry and hide it.
function start(options) {
  const consumer = Consumer.create({ queueUrl, sqs: newClient(), messageSystemAttributeNames: ["All"], ...options });
  consumer.on("error", (error) => {
    console.error(error);
    process.exit(1);
  });
  consumer.start();
  return consumer;
}

// Resolves with the first `count` messages that the consumers have handled and deleted.
function processed(count, ...consumers) {
  const messages = [];
  return new Promise((resolve) => {
    for (const consumer of consumers) {
      consumer.on("message_processed", (message) => {
        if (messages.push(message) === count) resolve(messages);
      });
    }
  });
}

const scenarios = {
  async standard() {
    const MessageAttributes = {
      text: { DataType: "String", StringValue: "grün" },
      count: { DataType: "Number", StringValue: "42" },
      bytes: { DataType: "Binary", BinaryValue: new Uint8Array([0, 255, 7]) },
    };
    const done = processed(12, start({ messageAttributeNames: ["All"], handleMessage: async (message) => message }));
    await send(numbered(12).map((MessageBody) => ({ MessageBody, MessageAttributes })));
    const messages = await done;
    assert.deepEqual(bodies(messages).sort(), numbered(12).sort());
    for (const message of messages) {
      assert.deepEqual(message.MessageAttributes, MessageAttributes);
      assert.equal(receiveCount(message), 1);
    }
  },

  async batches() {
    await send(numbered(25).map((MessageBody) => ({ MessageBody })));
    const sizes = [];
    const handleMessageBatch = async (batch) => {
      sizes.push(batch.length);
      return batch;
    };
    const messages = await processed(25, start({ batchSize: 10, handleMessageBatch }));
    assert.deepEqual(bodies(messages).sort(), numbered(25).sort());
    assert.deepEqual(sizes, [10, 10, 5]);
  },

  async fifo() {
    const groups = ["a", "b", "c"];
    const entry = (group, i) => ({
      MessageBody: numbered(12, group)[i],
      MessageGroupId: group,
      MessageDeduplicationId: `${group}${i}`,
    });
    const entries = numbered(12).flatMap((_, i) => groups.map((group) => entry(group, i)));
    await send(entries.slice(0, 6));
    await send(entries);
    const handled = [];
    const handleMessageBatch = async (batch) => {
      handled.push(...batch);
      return batch;
    };
    const consumers = [1, 2].map(() => start({ batchSize: 5, handleMessageBatch }));
    await processed(entries.length, ...consumers);
    for (const group of groups) {
      const messages = handled.filter((message) => message.Attributes.MessageGroupId === group);
      assert.deepEqual(bodies(messages), numbered(12, group));
    }
  },

  heartbeat: () => outliveTimeout(1, "handleMessage"),
  batchHeartbeat: () => outliveTimeout(3, "handleMessageBatch"),

  // The failed message returns at once, through a visibility timeout of zero.
  failure: () => failThreeTimes({ terminateVisibilityTimeout: true }),
  // The failed message returns when its visibility timeout expires.
  failureByTimeout: () => failThreeTimes({ visibilityTimeout: 1 }),
};

// The handler runs for more heartbeats than the timeout has seconds, while a second consumer waits for the messages.
async function outliveTimeout(count, handlerName) {
  const visibilityTimeout = 4;
  await send(numbered(count).map((MessageBody) => ({ MessageBody })));
  const sqs = newClient();
  let heartbeats = 0;
  const outlived = new Promise((resolve) => {
    const observe = (next, context) => async (request) => {
      const response = await next(request);
      if (context.commandName.startsWith("ChangeMessageVisibility")) {
        assert.deepEqual(response.output.Failed ?? [], []);
        if (++heartbeats === visibilityTimeout + 2) resolve();
      }
      return response;
    };
    sqs.middlewareStack.add(observe, { step: "initialize" });
  });
  const redelivered = [];
  const handler = async (received) => {
    start({ handleMessage: async (message) => void redelivered.push(message) });
    await outlived;
    return received;
  };
  const options = { sqs, visibilityTimeout, heartbeatInterval: 1, batchSize: count, [handlerName]: handler };
  const messages = await processed(count, start(options));
  assert.deepEqual(redelivered, []);
  assert.deepEqual(bodies(messages).sort(), numbered(count));
}

async function failThreeTimes(options) {
  const counts = [];
  const handleMessage = async (message) => {
    counts.push(receiveCount(message));
    throw new Error("the handler failed");
  };
  start({ handleMessage, ...options });
  const done = processed(1, start({ queueUrl: deadLetterUrl, handleMessage: async (message) => message }));
  const fifo = queueUrl.endsWith(".fifo") ? { MessageGroupId: "group", MessageDeduplicationId: "poison" } : {};
  await send([{ MessageBody: "poison", ...fifo }]);
  const [dead] = await done;
  assert.deepEqual(counts, [1, 2, 3]);
  assert.equal(dead.Body, "poison");
  assert.equal(dead.Attributes.DeadLetterQueueSourceArn.split(":").pop(), queueUrl.split("/").pop());
}

// Node.js also exits when nothing is left to wait for, which must not count as success.
process.exitCode = 1;
// Exiting also ends the consumers' long polls.
scenarios[scenario]().then(() => process.exit(0));
