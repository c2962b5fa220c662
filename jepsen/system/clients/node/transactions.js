// The scenario of jepsen/system/lib/transactions.py with KafkaJS.
// Usage: node transactions.js BOOTSTRAP NAME

const { Kafka, Partitioners, logLevel } = require("kafkajs");

const [bootstrap, name] = process.argv.slice(2);
const output = `${name}-output`;
const partitions = [0, 1, 2];
const kafka = new Kafka({ brokers: bootstrap.split(","), logLevel: logLevel.ERROR });

async function newProducer() {
  const producer = kafka.producer({ transactionalId: name, idempotent: true, maxInFlightRequests: 1, createPartitioner: Partitioners.DefaultPartitioner });
  await producer.connect();
  return producer;
}

async function begin(producer, topic, value) {
  const transaction = await producer.transaction();
  await transaction.send({ topic, messages: partitions.map((partition) => ({ partition, value })) });
  return transaction;
}

async function readCommitted() {
  const consumer = kafka.consumer({ groupId: name, readUncommitted: false, maxWaitTimeInMs: 200 });
  await consumer.connect();
  await consumer.subscribe({ topic: name, fromBeginning: true });
  const records = [];
  await new Promise((resolve, reject) => {
    const eachMessage = async ({ partition, message }) => {
      records.push({ partition, value: message.value.toString(), offset: Number(message.offset) });
      if (records.filter(({ value }) => value === "last").length === partitions.length) resolve();
    };
    consumer.run({ autoCommit: false, eachMessage }).catch(reject);
  });
  await consumer.disconnect();
  return records;
}

const sendOffsets = (transaction, offsets) => transaction.sendOffsets({ consumerGroupId: name, topics: [{ topic: name, partitions: offsets }] });

async function main() {
  const first = await newProducer();
  await (await begin(first, name, "committed")).commit();
  await (await begin(first, name, "aborted")).abort();
  const fenced = await begin(first, name, "fenced");
  const second = await newProducer();
  const last = await second.transaction();
  await fenced.commit().catch((error) => console.log("fenced:", error.type || error));
  await last.send({ topic: name, messages: partitions.map((partition) => ({ partition, value: "last" })) });
  await last.commit();

  const records = await readCommitted();
  const copy = await second.transaction();
  await copy.send({ topic: output, messages: records.map(({ partition, value }) => ({ partition, value })) });
  await sendOffsets(copy, records.filter(({ value }) => value === "last").map(({ partition, offset }) => ({ partition, offset: String(offset + 1) })));
  await copy.commit();

  const aborted = await begin(second, output, "aborted");
  await sendOffsets(aborted, [{ partition: 0, offset: "1" }]);
  await aborted.abort();
  await Promise.all([first.disconnect(), second.disconnect()]);
}

main().catch((error) => { console.error(error); process.exit(1); });
