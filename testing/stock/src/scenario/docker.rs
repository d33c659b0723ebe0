//! A systemd container with DHCP that runs Debian's Docker, through a switchover, a restart of the network and a failover.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use anyhow::{Result, ensure};

use super::Scenario;

/// Put into the store by `make-images`.
const SYSTEM: &str = "/srv/store1/docker";
/// As docs/operations/containers.md says.
const SETTINGS: &str = "lxc.apparmor.profile = generated\nlxc.apparmor.allow_nesting = 1";
const PAGE: &str = "served by Docker";

impl Scenario<'_> {
    pub(super) fn docker(&mut self) -> Result<()> {
        ensure!(
            self.options.adopts(),
            "only the adopted store has a system with Docker; leave out --create"
        );
        self.start_web_server()?;
        self.await_page()?;

        self.switch_over()?;
        self.await_page()?;

        self.without_restart(|s| {
            s.operator.run(s.active, "systemctl restart networking")?;
            s.await_page()?;
            s.await_health()
        })?;

        self.lose_power()?;
        self.await_page()?;
        self.operator.run(
            self.active,
            "failover remove-container r0 apps --erase 'the test: done'",
        )
    }

    fn start_web_server(&self) -> Result<()> {
        let (op, node) = (&self.operator, self.active);
        op.both("echo root:1000000:65536 | tee -a /etc/subuid >>/etc/subgid")?;
        op.run(node, &format!("cat >docker.conf <<END\n{SETTINGS}\nEND"))?;
        op.run(
            node,
            &format!("failover create-container r0 apps --rootfs {SYSTEM} --unprivileged --config docker.conf"),
        )?;
        op.run(
            node,
            &format!(
                "failover shell apps -- sh -ec 'mkdir /image; cd /image; cp /bin/busybox .; echo {PAGE} >index.html
tar -c . | docker import - web
docker run -d --init --restart always -p 80:80 web /busybox httpd -f; sync'"
            ),
        )
    }

    /// A client gets the page from the container's leased address.
    fn await_page(&self) -> Result<()> {
        self.operator.wait("the page that Docker serves", || {
            let mut stream = TcpStream::connect(self.operator.rack.web)?;
            stream.set_read_timeout(Some(Duration::from_secs(10)))?;
            stream.write_all(b"GET / HTTP/1.0\r\n\r\n")?;
            let mut answer = String::new();
            stream.read_to_string(&mut answer)?;
            ensure!(answer.contains(PAGE), "the answer is {answer:?}");
            Ok(())
        })
    }
}
