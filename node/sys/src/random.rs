//! Unpredictable bytes for SASL nonces and the journal's salt.

/// Asks the operating system.
#[cfg(not(madsim))]
pub fn fill(bytes: &mut [u8]) {
    getrandom::fill(bytes).expect("the system gives random bytes");
}

/// The simulator is the operating system here, and a run must repeat from its seed.
#[cfg(madsim)]
pub fn fill(bytes: &mut [u8]) {
    madsim::rand::Rng::fill(&mut madsim::rand::thread_rng(), bytes);
}
