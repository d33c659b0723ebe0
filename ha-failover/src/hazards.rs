//! Conditions on one node that leave the service running, but would spoil a switchover or failover.

use crate::facts::Facts;
use crate::finding::{Code, Finding};
use crate::placement::Resource;

impl Facts {
    /// Lists what would spoil a switchover or failover although the service works. `status` shows each as degraded.
    #[must_use]
    pub fn hazards(&self, resource: &Resource) -> Vec<Finding> {
        let weaker = self.conf.protocol.as_deref() == Some("C")
            && self.drbd.as_ref().is_some_and(|drbd| drbd.asynchronous());
        let finding = || {
            Finding::warning(
                Code::ResourceDiffers,
                &resource.name,
                "the kernel does not use protocol C, which drbd.conf asks for",
                "apply drbd.conf",
            )
        };
        weaker.then(finding).into_iter().collect()
    }
}
