"""The side-by-side benchmark behind .ci/bench/compare."""
