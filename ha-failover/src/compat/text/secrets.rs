//! Removes secrets from what release 0.2.0 wrote: journal lines, and the messages of a peer or agent.
