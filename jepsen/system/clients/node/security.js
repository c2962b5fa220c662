// The cases of ../../lib/security_cases.py with KafkaJS.
// Usage: node security.js CASES

const fs = require("fs");
const { setTimeout: sleep } = require("timers/promises");
const { Kafka, Partitioners, logLevel } = require("kafkajs");
const newSocket = require("kafkajs/src/network/socketFactory")();

const TIMEOUT_MS = 30000;

// `observed` receives what a producer does not report: its number of connections, and the errors that it logs.
function client({ bootstrap, authority, keystore, mechanism, user, secret }, observed) {
  const identity = keystore ? { key: fs.readFileSync(keystore), cert: fs.readFileSync(keystore) } : {};
  const credentials = mechanism === "OAUTHBEARER" ? { oauthBearerProvider: async () => ({ value: secret }) } : { username: user, password: secret };
  return new Kafka({
    brokers: [bootstrap],
    socketFactory: (options) => {
      observed.sockets++;
      return newSocket(options);
    },
    ssl: authority ? { ca: fs.readFileSync(authority), ...identity } : undefined,
    sasl: mechanism ? { mechanism: mechanism.toLowerCase(), ...credentials } : undefined,
    connectionTimeout: TIMEOUT_MS,
    authenticationTimeout: TIMEOUT_MS,
    // The default of 10 s is longer than the sessions of the check.
    reauthenticationThreshold: 1000,
    retry: { retries: 0, restartOnFailure: async () => false },
    logLevel: logLevel.ERROR,
    logCreator: () => ({ log }) => observed.errors.push(log.message),
  });
}

async function produce(kafka, observed, { name, action, topic, seconds }) {
  const producer = kafka.producer({ createPartitioner: Partitioners.DefaultPartitioner, retry: { retries: 0 } });
  const send = () => producer.send({ topic, messages: [{ value: name }] });
  await producer.connect();
  await send();
  if (action === "hold") {
    await sleep(seconds * 1000);
    const before = observed.sockets;
    await send().catch((error) => {
      throw new Error(`${error.message}; logged: ${observed.errors.join("; ")}`);
    });
    if (observed.sockets > before) throw new Error("a connection was closed");
  }
  await producer.disconnect();
}

async function consume(kafka, { name, topic, group }) {
  const consumer = kafka.consumer({ groupId: group, maxWaitTimeInMs: 200, retry: { retries: 0, restartOnFailure: async () => false } });
  await consumer.connect();
  await consumer.subscribe({ topic, fromBeginning: true });
  const value = await new Promise((resolve, reject) => {
    consumer.on(consumer.events.CRASH, ({ payload }) => reject(payload.error));
    consumer.run({ autoCommit: false, eachMessage: async ({ message }) => resolve(message.value.toString()) }).catch(reject);
  });
  if (value !== name) throw new Error(`read ${value}`);
  await consumer.commitOffsets([{ topic, partition: 0, offset: "1" }]);
  await consumer.disconnect();
}

async function run(testCase) {
  const observed = { sockets: 0, errors: [] };
  const kafka = client(testCase, observed);
  if (testCase.action !== "consume") await produce(kafka, observed, testCase);
  if (["consume", "round-trip"].includes(testCase.action)) await consume(kafka, testCase);
  return "ok";
}

const describe = (error) => `${error.type || error.name}: ${error.message}` + (error.cause ? `; caused by ${describe(error.cause)}` : "");

async function main() {
  const cases = JSON.parse(fs.readFileSync(process.argv[2]));
  const outcome = (testCase) => Promise.race([run(testCase).catch(describe), sleep(TIMEOUT_MS, "timed out")]);
  const outcomes = await Promise.all(cases.map(async (testCase) => [testCase.name, await outcome(testCase)]));
  // Clients that failed are still connected.
  process.stdout.write(JSON.stringify(Object.fromEntries(outcomes)) + "\n", () => process.exit(0));
}

main().catch((error) => { console.error(error); process.exit(1); });
