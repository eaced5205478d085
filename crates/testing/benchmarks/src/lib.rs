//! Benchmarks of single parts, in `benches/`. Those that start the programs belong to the root package.
