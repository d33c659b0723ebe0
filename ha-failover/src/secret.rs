//! Values that must not appear in any output or record.
