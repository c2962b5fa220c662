//! Exhaustive exploration: [`partition`] and [`quorum`] are small clusters of the core's state
//! machines, and [`explore`] visits each of their schedules within a bound.
//!
//! It never touches a disk, and contains no broker logic.
#![forbid(unsafe_code)]
#![warn(missing_docs)]

mod canon;
pub mod explore;
mod memo;
pub mod partition;
pub mod quorum;
pub mod show;

/// The message of a panic.
fn panic_message(panic: &(dyn std::any::Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    text.or_else(|| panic.downcast_ref::<&str>().copied())
        .unwrap_or("panic without a message")
        .to_owned()
}
