"""A member of a group: librdkafka. See member."""

import told
from confluent_kafka import Consumer, KafkaException, TopicPartition

config = {
    "bootstrap.servers": told.BOOTSTRAP,
    "group.id": told.GROUP,
    "group.protocol": told.PROTOCOL,
    "auto.offset.reset": "earliest",
    "enable.auto.commit": False,
    "fetch.min.bytes": 100_000,
}
if told.PROTOCOL == "classic":
    config |= {"session.timeout.ms": told.SESSION_MS, "heartbeat.interval.ms": told.HEARTBEAT_MS, "partition.assignment.strategy": "cooperative-sticky"}
consumer = Consumer(config)
consumer.subscribe([told.TOPIC])
while not told.stopped.is_set():
    records = []
    for record in consumer.consume(500, 0.1):
        # An error here tells of a leader that is away, or a topic that is not known yet: it goes on by itself.
        if record.error():
            print(record.error(), flush=True)
        else:
            records.append((record.partition(), record.offset(), record.value()))
    told.holds({part.partition for part in consumer.assignment()})
    offsets = told.seen(records)
    if offsets:
        try:
            consumer.commit(offsets=[TopicPartition(told.TOPIC, p, offset) for p, offset in offsets.items()], asynchronous=False)
            told.committed(offsets)
        except KafkaException as error:
            told.refused(error.args[0].name())
consumer.close()
