"""The scenario of jepsen/system/lib/transactions.py with librdkafka. Usage: transactions_confluent.py BOOTSTRAP NAME"""

import sys

from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition

PARTITIONS = 3


def new_producer(bootstrap: str, name: str) -> Producer:
    producer = Producer({"bootstrap.servers": bootstrap, "transactional.id": name})
    producer.init_transactions()
    return producer


def begin(producer: Producer, topic: str, value: bytes) -> None:
    # Otherwise librdkafka looks up a new topic only after up to a second.
    producer.list_topics(topic)
    producer.begin_transaction()
    for partition in range(PARTITIONS):
        producer.produce(topic, value, partition=partition)
    producer.flush()


def main(bootstrap: str, name: str) -> None:
    output = f"{name}-output"
    first = new_producer(bootstrap, name)
    begin(first, name, b"committed")
    first.commit_transaction()
    begin(first, name, b"aborted")
    first.abort_transaction()
    begin(first, name, b"fenced")
    second = new_producer(bootstrap, name)
    try:
        first.commit_transaction()
    except KafkaException as error:
        print("fenced:", error)
    begin(second, name, b"last")
    second.commit_transaction()

    config = {"group.id": name, "isolation.level": "read_committed", "auto.offset.reset": "earliest", "enable.auto.commit": False}
    consumer = Consumer({"bootstrap.servers": bootstrap, **config})
    consumer.subscribe([name])
    offsets, remaining = {}, PARTITIONS
    second.begin_transaction()
    while remaining:
        if (message := consumer.poll(1)) is None:
            continue
        partition, offset = message.partition(), message.offset()
        if message.error() or partition is None or offset is None:
            raise KafkaException(message.error())
        second.produce(output, message.value(), partition=partition)
        offsets[partition] = TopicPartition(name, partition, offset + 1)
        remaining -= message.value() == b"last"
    second.send_offsets_to_transaction(list(offsets.values()), consumer.consumer_group_metadata())
    second.commit_transaction()

    begin(second, output, b"aborted")
    second.send_offsets_to_transaction([TopicPartition(name, 0, 1)], consumer.consumer_group_metadata())
    second.abort_transaction()
    consumer.close()


if __name__ == "__main__":
    main(*sys.argv[1:])
