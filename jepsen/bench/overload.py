"""Sends heavy inputs to three nodes while they serve a real producer and consumer group.

Each node has the default limits for 1 GiB of memory, 3 GiB of address space and 1,024 file descriptors. The check fails if a node exits
or is fenced, its peak RSS exceeds 512 MiB, a record is not acknowledged or not consumed, or an input gets the wrong response. The healthy
client's latencies are benchmark figures and never fail it. Topics, groups and producer ids of one phase remain during the later ones.
"""

import contextlib
import math
import time
from collections.abc import Callable, Sequence

import harness
import memory
import overload_connections
import overload_full
import overload_records
import overload_requests
import overload_state
from harness import CheckError
from overload_client import HealthyClient, Sample
from overload_cluster import HEALTHY_TOPIC, Run, Window, limited

# Builds its requests, sends them inside `run.measured()`, and then checks the responses.
Phase = Callable[[Run], None]


def baseline(run: Run) -> None:
    """No heavy input."""
    with run.measured():
        time.sleep(3)


ORDER: list[Phase] = [
    baseline,
    overload_connections.slow_senders,
    overload_connections.silent_follower,
    overload_records.unreadable_batches,
    overload_records.decompression,
    overload_records.recompression,
    overload_records.record_headers,
    overload_requests.wide_fetch,
    overload_requests.extreme_requests,
    overload_state.group_memory,
    overload_state.members,
    overload_state.groups,
    overload_state.producer_ids,
    overload_requests.wide_produce,
]
FILLING: list[Phase] = [
    overload_state.groups,
    overload_state.producer_ids,
    overload_full.offsets,
    overload_full.aborts,
    overload_full.transactional_ids,
]
# These need room for new groups.
FIRST: list[Phase] = [baseline, overload_state.group_memory, overload_state.members]
FULL_ORDER = list(dict.fromkeys(FIRST + FILLING + ORDER))
NAMES = {phase: phase.__name__.replace("_", "-") for phase in ORDER + FILLING}
PHASES = {name: phase for phase, name in NAMES.items()}


def run_phase(run: Run, name: str) -> bool:
    """Prints the phase's line and returns whether it passed."""
    started, problems = time.monotonic(), []
    for step in (PHASES[name], Run.check):
        try:
            step(run)
        except (CheckError, *harness.TRANSIENT) as error:
            problems.append(str(error) or type(error).__name__)
    peaks = " ".join(f"{peak:3.0f}" for peak in memory.peak_rss_mib(run.cluster).values())
    verdict = f"FAILED: {'; '.join(problems)}" if problems else "ok"
    print(f"{name:20}{time.monotonic() - started:4.0f} s   peak RSS {peaks} MiB   {verdict}", flush=True)
    return not problems


def report(samples: Sequence[Sample], windows: dict[str, list[Window]]) -> None:
    heavy = [window for name, spans in windows.items() if PHASES[name] is not baseline for window in spans]
    print(f"\n{'healthy client, ms':22}{'records':>8}{'ack p99':>10}{'max':>8}{'end-to-end p99':>16}{'max':>8}")
    for name, spans in (windows | {"all heavy inputs": heavy, "whole run with setup": [(0.0, math.inf)]}).items():
        chosen = [sample for sample in samples if any(start <= sample.due <= end for start, end in spans)]
        if chosen:
            acks = sorted(1000 * (sample.acknowledged - sample.due) for sample in chosen)
            reads = sorted(1000 * (sample.consumed - sample.due) for sample in chosen)
            p99 = math.ceil(0.99 * len(chosen)) - 1
            print(f"{name:22}{len(chosen):8}{acks[p99]:10.0f}{acks[-1]:8.0f}{reads[p99]:16.0f}{reads[-1]:8.0f}", flush=True)


def main() -> None:
    parser = harness.arguments(__doc__)
    parser.epilog = "phases:\n" + "\n".join(f"  {name:20}{phase.__doc__}" for name, phase in PHASES.items())
    parser.add_argument("klamm", type=harness.binary)
    parser.add_argument("--phases", nargs="+", choices=PHASES, metavar="PHASE", help="run only these")
    parser.add_argument("--full", action="store_true", help="first fill all limits of one node together; the peak RSS may be 1 GiB")
    memory.add_cgroup_option(parser)
    args = parser.parse_args()
    order = [NAMES[phase] for phase in (FULL_ORDER if args.full else ORDER)]
    if others := set(args.phases or ()) - set(order):
        parser.error(f"{', '.join(sorted(others))}: only with --full")

    with harness.workspace() as folder, limited(args, folder) as cluster:
        run = Run(cluster, args.full)
        run.prepare()
        with contextlib.closing(HealthyClient(run.cluster.bootstrap, HEALTHY_TOPIC, folder / "client.log")) as client:
            client.wait_ready()
            failed, windows = [], {}
            for name in (name for name in order if name in (args.phases or order)):
                if not run_phase(run, name):
                    failed.append(f"phase {name}")
                if run.cluster.exited():
                    raise CheckError(f"a node exited in phase {name}")
                windows[name] = run.take_windows()
            outcome = client.finish()
        report(outcome.samples, windows)
        if problems := failed + outcome.problems:
            raise CheckError("; ".join(problems))
        run.check()
        peak = max(memory.peak_rss_mib(run.cluster).values())
    print(f"\nno node exited or was fenced, peak RSS {peak:.0f} MiB, all {len(outcome.samples)} records were acknowledged and consumed")


if __name__ == "__main__":
    main()
