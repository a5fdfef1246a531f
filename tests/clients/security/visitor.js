// KafkaJS as a program for test_ways_in.py.

const fs = require("fs");
const readline = require("readline");
const { Kafka, Partitioners, logLevel } = require("kafkajs");

async function visit(address, authority, certificate, mechanism, secret, topic, value) {
  const own = certificate && fs.readFileSync(certificate);
  const kafka = new Kafka({
    brokers: [address],
    ssl: { ca: fs.readFileSync(authority), cert: own, key: own },
    sasl: mechanism && {
      mechanism,
      username: "alice",
      password: secret,
      oauthBearerProvider: async () => ({ value: secret }),
    },
    connectionTimeout: 30000,
    retry: { retries: 0 },
    logLevel: logLevel.NOTHING,
  });
  const producer = kafka.producer({ createPartitioner: Partitioners.DefaultPartitioner });
  const consumer = kafka.consumer({ groupId: value, maxWaitTimeInMs: 100, retry: { retries: 8 } });
  try {
    await producer.connect();
    const [{ baseOffset }] = await producer.send({ topic, messages: [{ value, partition: 0 }] });
    await consumer.connect();
    await consumer.subscribe({ topic, fromBeginning: true });
    return await new Promise((resolve, reject) => {
      const eachMessage = async ({ message }) => message.offset === baseOffset && resolve(message.value);
      consumer.run({ eachMessage }).catch(reject);
    });
  } finally {
    await Promise.all([producer.disconnect(), consumer.disconnect()]);
  }
}

(async () => {
  for await (const line of readline.createInterface({ input: process.stdin })) {
    await visit(...line.split(" ").map((word) => (word === "-" ? undefined : word))).then(
      (value) => console.log(`${value}\nok`),
      (error) => console.log("error", JSON.stringify(String(error))),
    );
  }
  process.exit();
})();
