"""The leaders and ISRs of all partitions. The generic decoder is too slow to poll tens of thousands of topics."""

import contextlib
import struct
from typing import NamedTuple

from cluster import Cluster

INT16, INT32 = struct.Struct(">h"), struct.Struct(">i")


class Partition(NamedTuple):
    topic: str
    leader: int
    isr: tuple[int, ...]


class Reader:
    def __init__(self, data: bytes) -> None:
        self.data, self.position = data, 0

    def skip(self, count: int) -> None:
        self.position += count

    def string(self) -> str:
        start = self.position + 2
        self.position = start + max(0, INT16.unpack_from(self.data, self.position)[0])
        return self.data[start : self.position].decode()

    def int32(self) -> int:
        value: int = INT32.unpack_from(self.data, self.position)[0]
        self.position += 4
        return value


def all_partitions(cluster: Cluster, node: int) -> list[Partition]:
    with contextlib.closing(cluster.connect(node)) as connection:
        connection.send("Metadata", 1, {"topics": None})
        reader = Reader(connection.frame())
    reader.skip(4)  # CorrelationId
    for _ in range(reader.int32()):
        reader.skip(4)  # NodeId
        reader.string()  # Host
        reader.skip(4)  # Port
        reader.string()  # Rack
    reader.skip(4)  # ControllerId
    partitions = []
    for _ in range(reader.int32()):
        reader.skip(2)  # ErrorCode
        topic = reader.string()
        reader.skip(1)  # IsInternal
        for _ in range(reader.int32()):
            reader.skip(6)  # ErrorCode, PartitionIndex
            leader = reader.int32()
            reader.skip(4 * reader.int32())  # ReplicaNodes
            partitions.append(Partition(topic, leader, tuple(reader.int32() for _ in range(reader.int32()))))
    return partitions
