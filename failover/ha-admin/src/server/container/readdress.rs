//! Gives the clone of a container an address of its own.

use std::path::Path;

use confined_fs::Dir;
use ha_container::{Usage, identity};
use ha_failover::Result;
use ha_failover::placement::MacAddress;
use lxc_rs::ConfigFile;

use super::guest;
use crate::base::error::{Context, failed};
use crate::model::blueprint::InterfaceAddress;

/// Replaces the static addresses of the first interface that have the family of `address`, and returns them.
pub(crate) fn readdress(
    home: &Path,
    address: InterfaceAddress,
    mac: MacAddress,
) -> Result<Vec<String>> {
    let what = "cannot change the address of the clone";
    let family = if address.ip.is_ipv4() { "ipv4" } else { "ipv6" };
    let (key, file) = (format!("lxc.net.0.{family}.address"), home.join("config"));
    let mut config = ConfigFile::read(&file).context(what)?;
    let values = |config: &ConfigFile| {
        let usage = Usage::of(home, config);
        Vec::from_iter(
            usage
                .values(&key)
                .map(|it| it.to_string_lossy().into_owned()),
        )
    };
    let replaced = values(&config);
    identity::set(&mut config, &key, address.to_string());
    identity::set(&mut config, "lxc.net.0.hwaddr", mac.to_string());
    if values(&config).len() > 1 {
        return Err(failed(format!("{what}: an included file sets {key}"))
            .remedy("remove the clone, and move that line into the original's own configuration"));
    }
    let root = Dir::open(home)
        .and_then(|it| it.dir("rootfs"))
        .context(what)?;
    guest::replace_addresses(&root, &replaced, address).context(what)?;
    config.write(&file).context(what)?;
    Ok(replaced)
}
