//! The simulator's unoptimized integration tests. The others are in `tests/optimized`.

mod compat;
mod nested;
mod seeds;
mod tidy;
