//! The kernel, modules and packages for nodes, and checks whether this machine
//! has them.

use std::path::{Path, PathBuf};

use crate::builder::LabBuilder;
use crate::cache::{Cache, host_error};
use crate::embedded;
use crate::error::{Error, ErrorKind, Result};
use crate::packages;

/// Packages that every node needs and a Debian host may lack: the kernel, and
/// modprobe. Each with a file that shows that it is installed in any way.
const BASE_PACKAGES: [(&str, &str); 2] = [("user-mode-linux", KERNEL), ("kmod", "sbin/modprobe")];
const KERNEL: &str = "usr/bin/linux.uml";
const MODULES: &str = "usr/lib/uml/modules";

/// Checks whether this machine has everything for a lab, without starting or
/// downloading anything.
///
/// # Errors
///
/// [`ErrorKind::Missing`] with what is missing.
pub fn prerequisites() -> Result<()> {
    let missing = |what: &str| Err(Error::new(ErrorKind::Missing, what));
    if embedded::PROGRAM.is_empty() {
        return missing("user-mode kernels run on x86_64 Linux only");
    }
    let given = |name| std::env::var_os(name).is_some_and(|value| !value.is_empty());
    let given = given("LAB_KERNEL") && given("LAB_MODULES");
    let base = base_packages(given).all(packages::installed);
    let in_path = |name: &str| {
        ["/usr/bin", "/bin"]
            .iter()
            .any(|dir| Path::new(dir).join(name).is_file())
    };
    let obtainable = in_path("apt-get") && in_path("dpkg-deb");
    if !base && !obtainable {
        return missing(
            "no user-mode kernel: neither the packages user-mode-linux and kmod, nor apt-get \
             and dpkg-deb to unpack them",
        );
    }
    Ok(())
}

/// Kernel, modules and layers.
#[derive(Debug)]
pub(crate) struct Software {
    pub(crate) kernel: PathBuf,
    pub(crate) modules: PathBuf,
    /// The caller's layers, topmost first.
    pub(crate) layers: Vec<PathBuf>,
    /// The unpacked packages, if there are any.
    pub(crate) packages: Option<PathBuf>,
}

impl Software {
    pub(crate) fn find(builder: &LabBuilder, cache: &Cache) -> Result<Self> {
        prerequisites()?;
        let given = builder.kernel.is_some() && builder.modules.is_some();
        let base = base_packages(given).map(str::to_owned);
        let names: Vec<String> = base.chain(builder.packages.iter().cloned()).collect();
        let layer = packages::layer(cache, builder.package_dir.as_deref(), &names)?;
        let find = |given: &Option<PathBuf>, name: &str, what: &str| {
            let unpacked = layer.iter().map(|layer| layer.join(name));
            let installed = Path::new("/").join(name);
            let found = match given {
                // Nodes mount it through hostfs, which resolves a link in the node's own tree.
                Some(given) => given.canonicalize().ok(),
                None => unpacked.chain([installed]).find(|path| path.exists()),
            };
            found.ok_or_else(|| {
                let path = given.clone().unwrap_or_else(|| Path::new("/").join(name));
                Error::new(ErrorKind::Missing, format!("find {what}"))
                    .detail(format!("{} does not exist", path.display()))
            })
        };
        let kernel = find(&builder.kernel, KERNEL, "the user-mode kernel")?;
        let modules = find(&builder.modules, MODULES, "the kernel's modules")?;
        let mut layers = Vec::new();
        for layer in builder.layers.iter().rev() {
            let layer = std::path::absolute(layer);
            layers.push(layer.map_err(|error| host_error("find a layer", error))?);
        }
        Ok(Software {
            kernel,
            modules,
            layers,
            packages: layer,
        })
    }
}

/// The base packages that this host lacks; without the kernel if another one is
/// given.
fn base_packages(kernel_given: bool) -> impl Iterator<Item = &'static str> {
    BASE_PACKAGES
        .into_iter()
        .filter(|(_, file)| !Path::new("/").join(file).exists())
        .map(|(name, _)| name)
        .filter(move |name| !kernel_given || *name != BASE_PACKAGES[0].0)
}
