"""The rows of jepsen/bench/table, and how they are measured."""
