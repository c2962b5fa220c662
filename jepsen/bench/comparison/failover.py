"""The `failover` part: the longest end-to-end latency on one partition while one of three nodes stops."""

import signal
import time
from functools import partial

from harness import CheckError

from . import client
from .client import LINGER_0
from .load import RATE
from .peers import Peer
from .results import Figures, Results

NODES = 3
BEFORE_SECONDS, AFTER_SECONDS = 1, 2
SIGNALS = {"kill -9": signal.SIGKILL, "SIGTERM": signal.SIGTERM}
# Whether the node that stops is the partition's leader, and whether it is the active controller.
ROLES = {"the leader": (True, False), "the leader and active controller": (True, True), "the active controller": (False, True)}


def stop_one(peer: Peer, is_leader: bool, is_controller: bool, signal_number: int) -> Figures:
    controller = peer.cluster.controller()
    if not controller:
        raise CheckError("the cluster has no active controller")
    victim = controller if is_controller else controller % NODES + 1
    others = [node for node in peer.cluster.ids if node != victim]
    with peer.topic("failover", [[victim, *others] if is_leader else [*others, victim]]) as topic:
        with client.tailing(peer, topic, RATE, BEFORE_SECONDS + AFTER_SECONDS, LINGER_0) as tail:
            tail.start()
            time.sleep(BEFORE_SECONDS)
            peer.cluster.signal(victim, signal_number)
            tail.finish()
        peer.cluster.start_brokers(victim)
        peer.cluster.wait_in_sync(topic)
    return client.percentiles(client.read_latencies(peer)[RATE * BEFORE_SECONDS // 2 :])


def run(results: Results, peer: Peer, rounds: int) -> None:
    for _ in range(rounds):
        for role, roles in ROLES.items():
            for name, number in SIGNALS.items():
                results.record("failover", f"{name} of {role}", peer.name, NODES, partial(stop_one, peer, *roles, number))
