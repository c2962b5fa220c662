"""A member of a group: aiokafka, which is pure Python. See member."""

import asyncio

import told
from aiokafka import AIOKafkaConsumer, TopicPartition
from aiokafka.errors import KafkaError


async def main():
    how = {"session_timeout_ms": told.SESSION_MS, "heartbeat_interval_ms": told.HEARTBEAT_MS, "fetch_min_bytes": 100_000}
    consumer = AIOKafkaConsumer(told.TOPIC, bootstrap_servers=told.BOOTSTRAP, group_id=told.GROUP, auto_offset_reset="earliest", enable_auto_commit=False, **how)
    await consumer.start()
    while not told.stopped.is_set():
        records = [(r.partition, r.offset, r.value) for part in (await consumer.getmany(timeout_ms=100)).values() for r in part]
        told.holds({part.partition for part in consumer.assignment()})
        offsets = told.seen(records)
        if offsets:
            try:
                await consumer.commit({TopicPartition(told.TOPIC, p): offset for p, offset in offsets.items()})
                told.committed(offsets)
            except KafkaError as error:
                told.refused(type(error).__name__)
    await consumer.stop()


asyncio.run(main())
