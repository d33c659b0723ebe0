//! Checks that released interfaces and stored formats keep working.
