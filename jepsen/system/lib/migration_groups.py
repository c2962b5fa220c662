"""A share group and a streams group that keep working while the nodes of a cluster are replaced. Both read the topic `words`."""

import contextlib
import threading
import time

from confluent_kafka import AcknowledgeType, ShareConsumer

import dead_letters
import word_count
from cluster import Cluster
from dead_letters import Letter
from harness import SPREAD, CheckError, accepted, require, retry
from migration_workload import BACKOFFS, PRODUCER
from security import expect
from transactions import PARTITIONS

SHARE_GROUP = "share"
# The first release that enables both by default.
FIRST_KAFKA_VERSION = (4, 2)
REJECT_EVERY = 20


class ShareReader(threading.Thread):
    """A librdkafka share consumer that accepts or rejects each record by its offset, and fails if a confirmed one is delivered again."""

    def __init__(self, cluster: Cluster) -> None:
        super().__init__(daemon=True)
        self.stop = threading.Event()
        self.failure: Exception | None = None
        # Partitions and offsets.
        self.delivered: set[tuple[int, int]] = set()
        self.confirmed: set[tuple[int, int]] = set()
        self.rejected: set[Letter] = set()
        self.deliveries = 0
        cluster.alter(word_count.GROUP_RESOURCE, SHARE_GROUP, "share.auto.offset.reset", "earliest")
        self._config = cluster.librdkafka_config() | BACKOFFS | {"group.id": SHARE_GROUP, "share.acknowledgement.mode": "explicit"}

    def run(self) -> None:
        try:
            with ShareConsumer(self._config) as consumer:
                consumer.subscribe(["words"])
                while not self.stop.wait(0.1):
                    self._poll(consumer)
        except Exception as error:
            self.failure = error

    def _poll(self, consumer: ShareConsumer) -> None:
        records = []
        for message in consumer.poll(0.5):
            if message.error():
                raise CheckError(str(message.error()))
            partition, offset = record = message.partition() or 0, message.offset() or 0
            if record in self.confirmed:
                raise CheckError(f"words-{partition} offset {offset} was delivered after its acknowledgement had been confirmed")
            if is_rejected := offset % REJECT_EVERY == 0:
                self.rejected.add(Letter(SHARE_GROUP, "words", partition, offset, message.value()))
            consumer.acknowledge(message, AcknowledgeType.REJECT if is_rejected else AcknowledgeType.ACCEPT)
            records.append(record)
        self.delivered.update(records)
        self.deliveries += len(records)
        if records:
            succeeded = {each.partition for each, error in consumer.commit_sync().items() if error is None}
            self.confirmed.update(record for record in records if record[0] in succeeded)

    def check(self) -> None:
        if self.failure:
            raise CheckError(f"the share consumer has failed: {self.failure!r}")


class Groups:
    def __init__(self, stack: contextlib.ExitStack, cluster: Cluster, has_dead_letters: bool) -> None:
        self._has_dead_letters = has_dead_letters
        if has_dead_letters:
            dead_letters.enable(cluster, SHARE_GROUP, SPREAD)
        self._share = ShareReader(cluster)
        self._cluster, connection = cluster, cluster.librdkafka_config()
        java = {"bootstrap.servers": connection["bootstrap.servers"], **BACKOFFS, **cluster.access.java()}
        # As for the other transactional producers. With the default of 10 s, a restart of Kafka itself fails Streams on a busy machine.
        java |= {"transaction.timeout.ms": 60_000, "commit.interval.ms": 1000}
        self._counter = word_count.WordCount(stack, cluster, "streams", connection | {"max.in.flight": PRODUCER["max.in.flight"]}, java)
        # The Streams instances start first, without the load of dead letters. The reader still gets every record.
        self._counter.catch_up()
        self._share.start()
        stack.callback(self._share.join, 30)
        stack.callback(self._share.stop.set)

    def _wait_for_deliveries(self) -> None:
        produced = self._counter.source.counts.total()

        def attempt() -> None:
            self._share.check()
            require(len(self._share.delivered) >= produced, f"{produced - len(self._share.delivered)} records were not delivered")

        retry("waiting for the share consumer", attempt, 120)

    def _wait_for_dead_letters(self) -> int:
        """Each record rejected so far must get one, and no other record. Returns the number of repeats, which a new leader can write."""
        rejected = self._share.rejected.copy()

        def attempt() -> int:
            self._share.check()
            letters = dead_letters.read(self._counter.connection, SHARE_GROUP, len(SPREAD))
            known = {(each.partition, each.offset): each for each in self._share.rejected.copy()}
            # Kafka omits the copy if it has just lost the leadership of the source partition. klamm never may.
            letters = [known.get((it.partition, it.offset), it) if it.is_by_kafka and it.value is None else it for it in letters]
            if wrong := set(letters) - set(known.values()):
                raise CheckError(f"{len(wrong)} dead letters match no rejected record, such as {wrong.pop()}")
            missing = sorted(rejected - set(letters))
            require(not missing, f"{len(missing)} rejected records have no dead letter, such as {missing[:3]}")
            return len(letters) - len(set(letters))

        return retry("waiting for the dead letters", attempt, 120) if self._has_dead_letters else 0

    def wait_for_progress(self) -> str:
        """Waits until both groups have processed the words produced so far, and returns a summary."""
        started, confirmed = time.monotonic(), len(self._share.confirmed)
        self._counter.catch_up()
        self._wait_for_deliveries()

        def acknowledges() -> None:
            self._share.check()
            require(len(self._share.confirmed) > confirmed, "no acknowledgement was confirmed")

        retry("waiting for the share consumer", acknowledges, 120)
        self._wait_for_dead_letters()
        epoch = self._counter.wait_until_stable()["groupEpoch"]
        redeliveries = self._share.deliveries - len(self._share.delivered)
        return f"groups caught up in {time.monotonic() - started:.0f} s (streams group epoch {epoch}, {redeliveries} share redeliveries)"

    def _share_lag(self) -> int:
        request = {"groupId": SHARE_GROUP, "topics": [{"topicName": "words", "partitions": list(PARTITIONS)}]}
        (group,) = self._cluster.ask(self._cluster.coordinator(SHARE_GROUP), "DescribeShareGroupOffsets", 1, groups=[request])["groups"]
        lags = [accepted(partition)["lag"] for topic in accepted(group)["topics"] for partition in topic["partitions"]]
        require(lags and min(lags) >= 0, f"the lags are {lags}")
        return int(sum(lags))

    def finish(self) -> str:
        """Ends the input, verifies both groups, and returns a summary."""
        self._counter.source.finish()
        self._counter.catch_up()
        self._wait_for_deliveries()
        retry("waiting for the last acknowledgements", lambda: require(self._share_lag() == 0, "the share group has lag"))
        self._share.stop.set()
        self._share.join()
        self._share.check()
        produced, sink = self._counter.source.counts, word_count.Sink(self._counter.connection)
        with contextlib.closing(sink.consumer):
            self._counter.catch_up(sink)
        expect("the counts", sink.counts, produced)
        expect("the number of records that the share group got", len(self._share.delivered), produced.total())
        share = f"{self._share.deliveries} share deliveries with {len(self._share.confirmed)} confirmed acknowledgements"
        if self._has_dead_letters:
            share += f", {len(self._share.rejected)} dead letters and {self._wait_for_dead_letters()} repeated ones"
        return f"exact counts of {produced.total()} words, {share}"
