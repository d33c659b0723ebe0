//! Fence devices: selecting the configured method, and testing it before it is needed.
