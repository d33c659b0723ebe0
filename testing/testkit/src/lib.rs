//! Clusters, fixtures and assertions that the tests of this workspace share.
