use ha_pacemaker::{ManagedResource, RUNTIME_DIR};

fn main() -> ha_pacemaker::Result<()> {
    if let Some(resource) = ManagedResource::load(RUNTIME_DIR.as_ref(), "r0")? {
        for peer in resource.others.keys() {
            println!("{peer}: {:?}", resource.node_state(peer)?);
        }
    }
    Ok(())
}
