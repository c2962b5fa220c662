//! The methods of `rand::RngExt`, not inlined. A plan makes hundreds of draws, and each inlined one
//! is about a kilobyte of code.

use rand::RngExt;
use rand::distr::uniform::{SampleRange, SampleUniform};
use rand::distr::{Distribution, StandardUniform};

pub(crate) trait Random: rand::Rng {
    #[inline(never)]
    fn random<T>(&mut self) -> T
    where
        StandardUniform: Distribution<T>,
    {
        RngExt::random(self)
    }

    #[inline(never)]
    fn random_range<T: SampleUniform>(&mut self, range: impl SampleRange<T>) -> T {
        RngExt::random_range(self, range)
    }

    #[inline(never)]
    fn random_bool(&mut self, probability: f64) -> bool {
        RngExt::random_bool(self, probability)
    }

    #[inline(never)]
    fn random_ratio(&mut self, numerator: u32, denominator: u32) -> bool {
        RngExt::random_ratio(self, numerator, denominator)
    }
}

impl<R: rand::Rng> Random for R {}
