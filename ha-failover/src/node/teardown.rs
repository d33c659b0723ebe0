//! Stops a store for a system shutdown when the ordinary stop is refused or fails.
