//! Takes containers off the network and kills them, without a plan, lock or writable disk.
