"""The side-by-side benchmark behind jepsen/bench/compare."""
