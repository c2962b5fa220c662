// A member of a group: KafkaJS. See ../member.
// Usage: node member.js BOOTSTRAP TOPIC GROUP PROTOCOL FILE

const fs = require("fs");
const { Kafka, logLevel } = require("kafkajs");

const [bootstrap, topic, groupId, , path] = process.argv.slice(2);
const tell = (...words) => fs.appendFileSync(path, words.join(" ") + "\n");
const kafka = new Kafka({ brokers: bootstrap.split(","), clientId: "kafkajs", logLevel: logLevel.ERROR, retry: { initialRetryTime: 100, maxRetryTime: 1000, retries: 20 } });
const consumer = kafka.consumer({ groupId, sessionTimeout: 6000, heartbeatInterval: 500, rebalanceTimeout: 10000, minBytes: 100000, maxWaitTimeInMs: 500 });

async function eachBatch({ batch, commitOffsetsIfNecessary, heartbeat }) {
  if (batch.messages.length === 0) return;
  fs.appendFileSync(path, batch.messages.map((m) => `seen ${batch.partition} ${m.offset} ${m.value.toString().split(" ")[1]}\n`).join(""));
  const offset = String(BigInt(batch.lastOffset()) + 1n);
  try {
    await commitOffsetsIfNecessary({ topics: [{ topic, partitions: [{ partition: batch.partition, offset }] }] });
    tell("committed", Date.now(), batch.partition, offset);
  } catch (error) {
    tell("refused", Date.now(), error.type || error.name);
    // KafkaJS joins again when it sees this error.
    throw error;
  }
  await heartbeat();
}

async function main() {
  consumer.on(consumer.events.GROUP_JOIN, ({ payload }) => tell("holds", Date.now(), ...(payload.memberAssignment[topic] || [])));
  consumer.on(consumer.events.CRASH, ({ payload }) => { if (!payload.restart) { console.error(payload.error); process.exit(1); } });
  process.on("SIGTERM", () => consumer.disconnect().then(() => process.exit(0)));
  await consumer.connect();
  await consumer.subscribe({ topic, fromBeginning: true });
  await consumer.run({ autoCommit: false, eachBatch });
}

main().catch((error) => { console.error(error); process.exit(1); });
