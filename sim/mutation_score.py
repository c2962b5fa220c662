#!/usr/bin/env python3
"""Measures the simulator with a random sample of mechanical mutations. See docs/internals/simulator-checks.md#mutation-score.

    sim/mutation_score.py prepare    in a scratch clone: draws the sample and puts each mutation behind a switch
    sim/mutation_score.py run final  searches for one half of the sample, and prints the score

`prepare` needs cargo-mutants, and rewrites source files in place.
"""

import argparse
import hashlib
import json
import os
import re
import resource
import subprocess
import sys
from collections import Counter, defaultdict
from dataclasses import asdict, dataclass
from pathlib import Path

AREAS = {
    "replication": r"core/(log/src/(partition|log)/|src/broker/(replica/|fetcher/|alter_partition|api/(fetch|produce)/))",
    "quorum": r"core/(metadata/src/quorum/|src/broker/(metadata|controller|lifecycle)/)",
    "coordinators": r"core/(coordinator/src/(groups|runtime|transaction)/|src/broker/coordination/)",
    # Without the offline repair tool, and the contract test.
    "store": r"node/store/src/(?!repair|contract)",
    "driver": r"node/\w+/src/(connection/|peer/|(driver|acceptor|framing|limiter|slow_lane|offload|buffer_pool)\.rs)",
}
PER_AREA = 12
# Further candidates per area, which replace those that do not compile.
SPARES = 14
HALVES = ("guide", "final")
SAMPLE = Path("mutations.json")
SWITCHES = Path("core/protocol/src/probe.rs")
SWITCH = """
/// Whether a sampled mutation is on. Reports the first call for each.
pub fn is_sampled(number: usize) -> bool {
    use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
    static REACHED: [AtomicBool; 256] = [const { AtomicBool::new(false) }; 256];
    static ON: std::sync::LazyLock<Vec<usize>> = std::sync::LazyLock::new(|| {
        std::env::var("KLAMM_MUTATIONS").unwrap_or_default().split(',').filter_map(|it| it.parse().ok()).collect()
    });
    if !REACHED[number].swap(true, Relaxed) {
        eprintln!("reached {number}");
    }
    ON.contains(&number)
}
"""
CHECK = "cargo check -q --config build.rustflags=['--cfg','madsim'] -p klamm-sim --features sim --message-format json"
# A run that exceeds either limit counts as a failure.
RUN_SECONDS = 90
RUN_BYTES = 6 << 30


@dataclass(frozen=True)
class Mutation:
    number: int
    area: str
    name: str
    file: str
    # Line indexes of the function's opening and closing braces.
    body: tuple[int, int]
    # Line and column indexes.
    start: tuple[int, int]
    end: tuple[int, int]
    replacement: str


def body_of(lines: list[str], first: int, last: int) -> tuple[int, int] | None:
    """The lines of a function's braces. None if two versions of its body cannot be chosen at run time."""
    indent = lines[last].removesuffix("}")
    opening = next((at for at in range(first, last) if re.match(rf"{indent}[^ /#].*{{$|{indent}{{$", lines[at])), None)
    if opening is None or re.search(r"const fn|-> .*impl ", " ".join(lines[first : opening + 1])):
        return None
    return opening, last


def candidates(seed: int) -> list[Mutation]:
    """The first mutations of each area, in an order that depends on the seed and their descriptions, not on line numbers."""
    listed = subprocess.run(["cargo", "mutants", "--list", "--json", "--workspace"], check=True, capture_output=True).stdout
    ranked, repeats = defaultdict(list), Counter[str]()
    for found in json.loads(listed):
        key = re.sub(r":\d+:\d+", "", found["name"])
        repeats[key] += 1
        area = next((area for area, files in AREAS.items() if re.match(files, found["file"])), None)
        if area and found["function"]:
            ranked[area].append((hashlib.sha256(f"{seed} {key} {repeats[key]}".encode()).digest(), found))
    chosen: list[Mutation] = []
    for area in AREAS:
        limit = len(chosen) + PER_AREA + SPARES
        for _, found in sorted(ranked[area], key=lambda pair: pair[0]):
            lines, function = Path(found["file"]).read_text().split("\n"), found["function"]["span"]
            start, end = ((found["span"][side]["line"] - 1, found["span"][side]["column"] - 1) for side in ("start", "end"))
            body = body_of(lines, function["start"]["line"] - 1, function["end"]["line"] - 1)
            is_in_mutant = found["genre"] != "FnValue" and re.search(r"\b(mutant|guard|required)!", lines[start[0]])
            if body and not is_in_mutant and len(chosen) < limit:
                chosen.append(Mutation(len(chosen), area, found["name"], found["file"], body, start, end, found["replacement"]))
    return chosen


def rewrite(source: str, mutations: list[Mutation]) -> str:
    """Puts a mutated copy of its function's body in front of the original, for each mutation."""
    lines = source.split("\n")
    result = list(lines)
    for opening, closing in sorted({mutation.body for mutation in mutations}, reverse=True):
        branches = []
        for mutation in (it for it in mutations if it.body == (opening, closing)):
            (first, column), (last, end) = mutation.start, mutation.end
            changed = lines[first][:column] + mutation.replacement + lines[last][end:]
            crate = "klamm_protocol"
            branches.append(f"if {crate}::probe::is_sampled({mutation.number}) {{")
            branches += [*lines[opening + 1 : first], changed, *lines[last + 1 : closing], "} else"]
        result[opening + 1 : closing] = [*branches, "{", *result[opening + 1 : closing], "}"]
    return "\n".join(result)


def rejected() -> set[int]:
    """The mutations in whose copies the compiler finds errors."""
    checked = subprocess.run(CHECK.split(), check=False, capture_output=True, text=True)
    numbers: set[int] = set()
    for message in (json.loads(line).get("message") for line in checked.stdout.splitlines()):
        spans = [span for span in message["spans"] if span["is_primary"]] if message and message["level"] == "error" else []
        for span in spans:
            while span["expansion"]:
                span = span["expansion"]["span"]
            above = "\n".join(Path(span["file_name"]).read_text().split("\n")[: span["line_start"]])
            numbers.update(int(number) for number in re.findall(r"is_sampled\((\d+)\)", above)[-1:])
    if checked.returncode != 0 and not numbers:
        sys.exit(f"the sources do not compile:\n{checked.stderr}")
    return numbers


def prepare(seed: int) -> None:
    if subprocess.run(["git", "diff", "--quiet", "HEAD"], check=False).returncode != 0:
        sys.exit("this checkout has uncommitted changes; run `prepare` in a fresh clone, because it rewrites source files")
    viable = candidates(seed)
    sources = {file: Path(file).read_text() for file in {mutation.file for mutation in viable}}
    SWITCHES.write_text(SWITCHES.read_text() + SWITCH)

    def write(mutations: list[Mutation]) -> None:
        for file, source in sources.items():
            Path(file).write_text(rewrite(source, [it for it in mutations if it.file == file]))

    write(viable)
    while numbers := rejected():
        viable = [mutation for mutation in viable if mutation.number not in numbers]
        write(viable)
    sample = [it for area in AREAS for it in [mutation for mutation in viable if mutation.area == area][:PER_AREA]]
    write(sample)
    SAMPLE.write_text(json.dumps({half: [asdict(it) for it in sample[at::2]] for at, half in enumerate(HALVES)}, indent=1))
    print(f"wrote {len(sample)} mutations into the sources, and their list into {SAMPLE}")


def simulate(simulator: str, seed: int, numbers: set[int]) -> tuple[str | None, set[int]]:
    """Runs a seed with these mutations on. Returns its first violation, and the mutations whose functions it called."""
    command = [simulator, "run", "--seed", str(seed), "--tier", "madsim" if seed % 3 == 2 else "mesh"]
    environment = {**os.environ, "KLAMM_MUTATIONS": ",".join(map(str, numbers))}
    with subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as process:
        resource.prlimit(process.pid, resource.RLIMIT_DATA, (RUN_BYTES, RUN_BYTES))
        try:
            output, ending = process.communicate(timeout=RUN_SECONDS)[0], f"exit code {process.returncode}"
        except subprocess.TimeoutExpired:
            process.kill()
            output, ending = process.communicate()[0], f"no end within {RUN_SECONDS} s"
    violation = next(iter(re.findall(r"^violation: (.*)", output, re.MULTILINE)), ending) if process.returncode else None
    return violation, {int(number) for number in re.findall(r"^reached (\d+)", output, re.MULTILINE)}


def culprits(simulator: str, seed: int, numbers: set[int]) -> dict[int, str]:
    """Those of the mutations that each fail a seed alone. They are tried together first, and in halves if that fails."""
    violation, reached = simulate(simulator, seed, numbers)
    if violation is None:
        return {}
    if len(numbers) == 1:
        return dict.fromkeys(numbers, violation)
    suspects = sorted(numbers & reached)
    parts = [set(suspects[::2]), set(suspects[1::2])]
    return {number: why for part in parts if part for number, why in culprits(simulator, seed, part).items()}


def run(half: str, simulator: str, seeds: int) -> None:
    names = {it["number"]: f"{it['area']}: {it['name']}" for it in json.loads(SAMPLE.read_text())[half]}
    survivors, reached = set(names), Counter[int]()
    for seed in range(seeds):
        violation, called = simulate(simulator, seed, survivors)
        reached.update(called)
        if violation is None:
            continue
        if simulate(simulator, seed, set())[0] is not None:
            print(f"seed {seed} fails without a mutation, and does not count", flush=True)
            continue
        for number, why in culprits(simulator, seed, survivors).items():
            survivors.remove(number)
            print(f"found with seed {seed}: {names[number]}\n    {why[:160]}", flush=True)
    for number in sorted(survivors):
        print(f"survived, called in {reached[number]} seeds: {names[number]}")
    print(f"{len(names) - len(survivors)} of {len(names)} mutations found within {seeds} seeds")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    commands = parser.add_subparsers(dest="command", required=True)
    commands.add_parser("prepare").add_argument("--seed", type=int, default=1, help="selects the sample")
    search = commands.add_parser("run")
    search.add_argument("half", choices=HALVES)
    search.add_argument("--seeds", type=int, default=300)
    search.add_argument("--simulator", default="target/sim/sim/klamm-sim", help="built after `prepare`")
    arguments = parser.parse_args()
    if arguments.command == "prepare":
        prepare(arguments.seed)
    elif not SAMPLE.exists() or not Path(arguments.simulator).exists():
        sys.exit(f"{SAMPLE} or {arguments.simulator} is missing; run `prepare`, then `cargo sim --version`")
    else:
        run(arguments.half, arguments.simulator, arguments.seeds)


if __name__ == "__main__":
    main()
