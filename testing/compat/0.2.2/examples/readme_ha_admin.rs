use ha_admin::{Admin, Progress, ReplaceDisk};

fn main() -> ha_admin::Result<std::process::ExitCode> {
    let hosts = Admin::new("/etc/ha-failover/placement.toml", "node1").connect()?;
    let mut replace = ReplaceDisk::new("r0", "node2");
    replace.disk = Some("/dev/sdc".into());
    let plan = replace.plan(&hosts)?;
    Ok(plan.run(&mut |progress: &Progress<'_>| println!("{progress}")).into())
}
