//! DRBD's roles, protocols and states.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::base::error::{Error, ErrorKind};

macro_rules! state_enum {
    ($(#[$doc:meta])* $name:ident { $($(#[$vdoc:meta])* $variant:ident,)* } other $other:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
        #[non_exhaustive]
        pub enum $name {
            $($(#[$vdoc])* $variant,)*
            /// Another state, by its number.
            $other(u32),
        }

        impl std::str::FromStr for $name {
            type Err = Error;

            /// Parses the output of `Display`.
            fn from_str(text: &str) -> Result<Self, Error> {
                match text {
                    $(stringify!($variant) => Ok($name::$variant),)*
                    _ => text
                        .strip_prefix(concat!(stringify!($other), "("))
                        .and_then(|rest| rest.strip_suffix(')')?.parse().ok())
                        .map($name::$other)
                        .ok_or_else(|| {
                            let message = format!("`{text}` is not a valid {}", stringify!($name));
                            Error::new(ErrorKind::Usage, message)
                        }),
                }
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                match self {
                    $($name::$variant => f.write_str(stringify!($variant)),)*
                    $name::$other(n) => write!(f, "{}({n})", stringify!($other)),
                }
            }
        }
    };
}

state_enum! {
    /// A DRBD role.
    Role {
        /// Not known: no connection.
        Unknown,
        /// The device can be read and written.
        Primary,
        /// The device cannot be opened.
        Secondary,
    } other Other
}

state_enum! {
    /// When a write is acknowledged. The weakest protocol sorts first.
    Protocol {
        /// When it is in the send buffer.
        A,
        /// When the peer has received it.
        B,
        /// When it is on the peer's disk.
        C,
    } other Other
}

state_enum! {
    /// A disk's state.
    Disk {
        /// No disk is attached.
        Diskless,
        /// Being attached.
        Attaching,
        /// Being detached.
        Detaching,
        /// Failed.
        Failed,
        /// Attached, but the data generations are not yet compared with the peer.
        Negotiating,
        /// Not a usable state of the data.
        Inconsistent,
        /// An older state of the data, known to be outdated.
        Outdated,
        /// Not known (the peer's, without a connection).
        Unknown,
        /// A complete state of the data; it is not known whether it is the newest.
        Consistent,
        /// Current, in this node's opinion.
        UpToDate,
    } other Other
}

state_enum! {
    /// The connection to the peer, in a few states.
    Link {
        /// Closed; DRBD does not try to connect again.
        StandAlone,
        /// Trying to reach the peer, or between two states.
        Connecting,
        /// Connected, a resync included.
        Connected,
    } other Other
}

state_enum! {
    /// The replication between two disks of a volume.
    Replication {
        /// Nothing: established, or off.
        Idle,
        /// This node sends a resync.
        SyncSource,
        /// This node receives a resync.
        SyncTarget,
        /// A verify, a paused resync, a handshake step.
        Busy,
    } other Other
}
