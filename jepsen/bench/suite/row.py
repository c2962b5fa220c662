"""What a row of the table consists of."""

import contextlib
from collections.abc import Callable, Generator
from dataclasses import KW_ONLY, dataclass

from .node import Node


@dataclass(frozen=True)
class Work:
    """What a round has done."""

    units: float
    # These replace the round's duration, and the broker's CPU time during it.
    seconds: float | None = None
    cpu_seconds: float | None = None


Round = Callable[[], Work]
Rounds = Generator[Round]
# Yields any number of rounds for a node and a size. Only the rounds are measured, not what it does before and between them.
Load = Callable[[Node, int], Rounds]
# The targets for the ratio: half of the peer's cost, or the same.
HALF, SAME = 2.0, 1.0
GROWTH_TARGET, STALL_TARGET_MS = 12, 50


@dataclass(frozen=True)
class Row:
    name: str
    # The usual size, and what it counts. The row is also measured at ten times that.
    size: int
    of: str
    unit: str
    load: Load
    # Without one, the row has no peer.
    target: float | None = None
    _: KW_ONLY
    # The name and load of a peer other than Kafka. It runs beside klamm's node.
    peer: tuple[str, Load] | None = None
    # The ratio is of elapsed time, not of CPU time.
    is_timed: bool = False
    # Ten times the size means ten times the units, as with heartbeats. Otherwise the job is the same, such as one request.
    is_per_item: bool = False
    grows: bool = True
    # Starts a node for this row alone, given the usual one.
    own_node: Callable[[Node], contextlib.AbstractContextManager[Node]] | None = None

    @property
    def sizes(self) -> list[int]:
        return [self.size, 10 * self.size] if self.grows else [self.size]

    @property
    def needs_kafka(self) -> bool:
        return self.target is not None and self.peer is None
