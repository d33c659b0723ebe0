//! The settings that an archive of Proxmox, Incus or LXD carries beside the root file system.

mod incus;
mod proxmox;
mod settings;

use std::path::Path;

use crate::archive::survey::{Archive, Description};
use crate::error::Result;
pub use settings::Export;

impl Export {
    /// Reads the settings in a tar archive; `None` if it has none.
    ///
    /// # Errors
    ///
    /// If the archive cannot be read, its settings are damaged, or it holds a virtual machine or a storage driver's image.
    pub fn read(archive: &Path) -> Result<Option<Self>> {
        Archive::survey(archive)?.export()
    }
}

impl Archive {
    /// Its settings; `None` if it has none.
    ///
    /// # Errors
    ///
    /// If they are damaged.
    pub fn export(&self) -> Result<Option<Export>> {
        Ok(match &self.description {
            Some(Description::Proxmox {
                config,
                has_firewall,
                is_first,
            }) => {
                let mut export = proxmox::convert(&String::from_utf8_lossy(config), *has_firewall);
                if !is_first {
                    export.withhold_privileges();
                }
                Some(export)
            }
            Some(Description::Incus(yaml)) => Some(incus::convert(&String::from_utf8_lossy(yaml))?),
            None => None,
        })
    }
}
