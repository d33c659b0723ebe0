//! The value of `Drbd::suspended`, which peers exchange as text.
