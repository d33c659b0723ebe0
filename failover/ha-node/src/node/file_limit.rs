//! The process's limit on open files.

/// Raises the open-file limit enough to operate on all stores in parallel.
///
/// Hooks inherit the limit, so it is raised no further than that, and not at all for a few stores.
pub fn allow_files(placement: &ha_core::placement::Placement) {
    use nix::sys::resource::{Resource, getrlimit, setrlimit};
    let each = placement
        .resources
        .iter()
        .map(|store| 32 + 8 * store.containers.len());
    let needed = (64 + each.sum::<usize>()).try_into();
    if let (Ok(needed), Ok((soft, hard))) = (needed, getrlimit(Resource::RLIMIT_NOFILE)) {
        // What cannot be opened says so.
        let _ = setrlimit(Resource::RLIMIT_NOFILE, soft.max(needed).min(hard), hard);
    }
}
