//! The line in a lock file that names its holder: `process PID: COMMAND`.
