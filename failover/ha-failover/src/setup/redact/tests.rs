#![allow(clippy::unwrap_used, reason = "tests")]

use std::path::Path;

use lxc_rs::{ConfigChecker, ConfigFile};

use super::{Format, without_secrets};
use ha_core::secret::Withheld;

/// Stands for a secret in the samples.
const SLOT: char = '§';
const SECRETS: [&str; 4] = ["HUSH7", "x9HUSHq", "\u{e4}HUSH\u{1f511}", "HUSH/a+b"];

/// A format: its paths, lines that stay as they are, and lines with secrets.
struct Sample {
    paths: &'static [&'static str],
    harmless: &'static str,
    private: &'static str,
}

const IFUPDOWN: Sample = Sample {
    paths: &[
        "/etc/network/interfaces",
        "etc/network/interfaces.bak",
        "/etc/network/interfaces.d/old/br0~",
    ],
    harmless: r"source /etc/network/interfaces.d/*
auto lo br0 eth0:1
iface br0 inet static
    address 10.0.0.2/24
    hwaddress ether 00:16:3e:00:00:14
    bridge_ports eth0 \
        eth1
    bridge-stp off
    pre-up ip link add name br1 type bridge
    pre-up /sbin/ip link show br2 >/dev/null 2>&1 || ip link add br2 type bridge
    pre-up brctl addbr br3; brctl addif br3 eth3 && ip link set $IFACE up
    pre-up ovs-vsctl --may-exist add-br br4
    up ip route add 10.1.0.0/16 via 10.0.0.1 dev br0
",
    private: r#"# §
#   wpa-psk §
iface eth1 inet static §
    address 10.0.0.2 # §
    pre-up ip macsec add m0 tx sa 0 pn 1 on key 01 §
    up ip xfrm state add proto esp spi 1 enc aes 0x§
    up ip link add gre0 type gre key §
    up ip link set eth0 alias §
    post-up curl https://ddns:§@dns.example/update
    post-up mount -t cifs //nas/x /mnt -o password=§
    post-up TOKEN=§ /bin/true
    post-up /bin/sh -c 'true; /§'
    post-up /bin/login \
        auto §
    post-up /bin/login --password \
§
    wpa-psk §
    wireless-key1 s:§
    password §
§ value
"#,
};

const NETPLAN: Sample = Sample {
    paths: &["/etc/netplan/a.yaml", "/etc/netplan/old/a.yaml.bak"],
    harmless: r#"network:
  version: 2
  bridges:
    br0:
      interfaces: [eth0, eth1]
      addresses:
      - 10.0.0.2/24
      - "fd00::2/64"
      routes:
        - to: default
          via: 10.0.0.1
    "br1": {}
"#,
    private: r#"# §: §
network: # §
  wifis:
    w0:
      access-points:
        "§":
          password: §
      auth: {password: "§", §: 1}
      mtu: 1500 §
  tunnels:
    wg0:
      key: |
        §: §
        name: §
      §: §
      other:
        - https://a:§@b
    wg1: {key: §,
      name: §}
"#,
};

const KEYFILE: Sample = Sample {
    paths: &[
        "/etc/systemd/network/a.netdev",
        "/etc/systemd/network/a.netdev.d/key.conf",
        "/etc/NetworkManager/system-connections/a.nmconnection",
        "/etc/systemd/system/multi-user.target.wants/srv.mount",
        "/etc/default/lxc-net",
    ],
    harmless: r#"USE_LXC_BRIDGE="true"
LXC_BRIDGE='br0'
LXC_DHCP_RANGE="10.0.3.2,10.0.3.254"
[NetDev]
Name = br0
Kind=bridge
[connection]
type=bridge
interface-name=br1
[Mount]
What=/dev/drbd/by-res/r0/0
Where=/srv/store1
Type=btrfs
Options=noauto,subvol=@a,compress=zstd:3
[Install]
WantedBy=multi-user.target
"#,
    private: r#"# §
; Name=§
export TOKEN=§
LXC_BRIDGE=br0 # §
LXC_ADDR="$(curl §)"
[Unit]
Description=§
[Mount]
What=https://dav.example/§
What=//ann:§@nas/share
Options=ro,password=§,§,x=§
Environment=A=§ \
  Name=§
[WireGuard]
PrivateKey=§
§==
[wireguard-peer.§=]
[vpn-secrets]
Name=§
[Match] §
"#,
};

const DRBD: Sample = Sample {
    paths: &["/etc/drbd.conf", "/etc/drbd.d/r0.res.bak", "/opt/r0.res"],
    harmless: r#"global { usage-count no; minor-count 16; udev-always-use-vnr; }
common { startup { wfc-timeout 0; become-primary-on node1; } options { cpu-mask "ff"; } }
resource "r0" {
    protocol c;
    net { cram-hmac-alg sha1; verify-alg "crc32c"; after-sb-0pri discard-zero-changes; }
    disk { resync-rate 200M; fencing resource-and-stonith; no-disk-barrier; on-io-error pass_on; }
    handlers { fence-peer "/usr/lib/ha-failover/drbd-helper fence-peer"; pri-lost /bin/true; }
    volume 0 { device /dev/drbd0 minor 0; disk "/dev/disk/by-path/a:1"; meta-disk /dev/sdb[0]; }
    on node1 n1.example { address ipv6 [fe80::a1%eth0]:7788; node-id 0; }
    on node2 { address ipv6 [fd00::2]:7788; node-id 1; }
    connection c1 { host node1 address 10.0.0.1:7788; host node2 port 7789; }
}
"#,
    private: r#"# §
# shared-secret "§";
resource r0 { # §
    net { shared-secret "§"; shared_secret a §; shared-secret "a\";§"; shared-secret a#§; }
    net { protocol §; timeout 5 §; new-option §; new-option "§"; § 1; }
    disk /dev/sda
    split-brain "/bin/mail §";
    handlers {
        split-brain "/usr/bin/curl -d split https://chat.example/hooks/§";
        fence-peer "PASSWORD=§ /bin/fence";
        pri-lost "/bin/true;/bin/login §";
        out-of-sync '/bin/login §';
        local-io-error /bin/login §;
        new-handler "/bin/login §";
        disconnected "/bin/login \
            on §";
    }
}
skip { § }
"#,
};

const REACTOR: Sample = Sample {
    paths: &["/etc/drbd-reactor.toml", "/etc/drbd-reactor.d/a.disabled"],
    harmless: r#"[[promoter]]
[promoter.resources."r0"]
start = ["srv.mount",
  'lxc@web.service']
stop-services-on-exit = true
"#,
    private: r#"# §
[[promoter]] # §
resources = { r1 = { start = ["ocf:heartbeat:x y password=§"], "§" = 1 } }
[[umh]]
[[umh.resource]]
command = """curl "§" \
  # §
§"""""
env = { "§" = '§', B = [['''§'''], { C = 1979-05-27 07:32:00 }, 1.5] }
[umh.'§']
"#,
};

const MODPROBE: Sample = Sample {
    paths: &["/etc/modprobe.d/drbd.conf.bak", "/etc/modprobe.d/drbd.conf"],
    harmless: "options drbd minor_count=8 usermode_helper=/bin/true
blacklist floppy
softdep drbd pre: lru_cache
install floppy /bin/false
",
    private: r#"# §
options drbd usermode_helper=disabled key=§ § # §
options wifi psk="a §" \
  §
install x /bin/login §
blacklist x §
§
"#,
};

const FSTAB: Sample = Sample {
    paths: &["/etc/fstab", "etc/fstab.old"],
    harmless: r"/dev/drbd0	/srv/my\040store btrfs noauto,noatime,subvol=/@a 0 0
UUID=0a1b-2c3d / ext4 errors=remount-ro 0 1
nas:/export /mnt nfs vers=4.2,_netdev
//nas/a /mnt cifs credentials=/etc/cifs
tmpfs /tmp tmpfs size=10%
",
    private: r"# §
#//nas/a /mnt cifs password=§
//nas/a /mnt cifs user=ann%§,pass=a,§,sas=§ § 0
//ann:§@nas/a /mnt cifs ro 0 0 # §
https://dav.example/§ /mnt davfs ro 0 0 §
sshfs#ann:§@host:/ /mnt fuse ro
:s3,key=§:/a /mnt rclone ro
§ § §
",
};

const MOUNTINFO: Sample = Sample {
    paths: &["/proc/self/mountinfo", "proc/self/mountinfo"],
    harmless:
        "36 35 147:0 / /srv/store1 rw,noatime shared:1 - btrfs /dev/drbd0 rw,subvolid=5,subvol=/
22 1 0:5 / /proc rw - proc proc rw
",
    private: "40 1 0:50 / /mnt rw - fuse https://ann:§@dav.example/§ rw,token=§,§
41 1 0:51 / /mnt rw,§ - cifs //nas/a rw,username=§,password=a §
42 1 0:52 / /mnt rw - fuse.rclone § rw
§
",
};

const LXC: Sample = Sample {
    paths: &["/srv/c/web/config", "/etc/lxc/default.conf", "/opt/any"],
    harmless: r#"lxc.uts.name = "web"
lxc.arch = x86_64
lxc.rootfs.path = btrfs:/srv/store1/containers/web/rootfs
lxc.rootfs.options = noatime
lxc.apparmor.profile = lxc-container-default-cgns
lxc.start.auto=1
lxc.signal.halt = SIGRTMIN+3
lxc.log.level = INFO
lxc.console.size = 4 kB
lxc.idmap = u 0 100000 65536
lxc.cap.drop =
lxc.cap.drop = sys_time mac_admin
lxc.mount.auto = proc:mixed sys:ro cgroup-full:rw:force
lxc.mount.entry = /srv/data srv/data none bind,create=dir 0 0
lxc.cgroup2.devices.allow = c 1:* rwm
lxc.cgroup2.cpuset.cpus = 0-3,5
lxc.prlimit.nofile = 1024:unlimited
lxc.sysctl.net.ipv4.ip_forward = 1
lxc.hook.version = 1
lxc.hook.pre-start = /usr/local/bin/prepare
lxc.environment = PATH
lxc.net.0.type = veth
lxc.net.0.link = br0
lxc.net.0.hwaddr = 00:16:3e:xx:xx:xx
lxc.net.0.ipv4.address = 10.1.0.20/24 10.1.0.255
lxc.net.0.ipv6.gateway = auto
lxc.netwrok.link = br1
lxc.utsname = old
"#,
    private: r#"# Parameters passed to the template: --password §
#lxc.environment = A=§
lxc.environment = A=§ §
lxc.environment = "A=§"
lxc.environment = §
lxc.enviroment = A=§
lxc.hook.post-stop = PGPASSWORD=§ /bin/true
lxc.hook.start = /bin/true;§
lxc.hook.start = /bin/login \
  §
lxc.hook.start /bin/login § A=§
lxc.hook.start: §
lxc.net.0.script.down = /bin/true --token §
lxc.network.script.up = /bin/true §
lxc.init.cmd = /sbin/init §
lxc.execute.cmd = §
lxc.mount.entry = //ann:§@nas/a mnt cifs password=§,§ 0 0 §
lxc.rootfs.options = key=§
lxc.rootfs.path = nbd://ann:§@host/a
lxc.seccomp.notify.cookie = §
lxc.sysctl.net.ipv4.tcp_fastopen_key = §
lxc.apparmor.raw = §
lxc.start.auto = 1 # §
lxc.uts.name = web §
lxc.include = /etc/a §
lxc.new.key = §
root:§:19000
"#,
};

const SAMPLES: [Sample; 9] = [
    DRBD, FSTAB, IFUPDOWN, KEYFILE, LXC, MODPROBE, MOUNTINFO, NETPLAN, REACTOR,
];

fn masked(path: &str, text: &str) -> String {
    without_secrets(Path::new(path), text)
}

fn with_line_ends(text: &str) -> [String; 3] {
    let unterminated = text.trim_end().to_owned();
    [text.to_owned(), text.replace('\n', "\r\n"), unterminated]
}

#[test]
fn lines_without_secrets_are_not_masked() {
    for sample in SAMPLES {
        for path in sample.paths {
            for text in with_line_ends(sample.harmless) {
                assert_eq!(masked(path, &text), text, "{path}");
            }
        }
    }
}

#[test]
fn masking_a_file_removes_every_secret_and_keeps_the_number_of_lines() {
    for (sample, secret) in SAMPLES.iter().flat_map(|s| SECRETS.map(|x| (s, x))) {
        for path in sample.paths.iter().chain(&["/opt/unknown"]) {
            for text in with_line_ends(&sample.private.replace(SLOT, secret)) {
                let masked = masked(path, &text);
                assert!(!masked.contains("HUSH"), "{path}:\n{masked}");
                assert_eq!(masked.lines().count(), text.lines().count(), "{masked}");
            }
        }
    }
}

#[test]
fn a_secret_in_a_comment_is_masked_wherever_the_comment_starts() {
    for sample in SAMPLES {
        for (at, _) in sample.harmless.match_indices([' ', '\n']) {
            let (before, after) = sample.harmless.split_at(at);
            let masked = masked(sample.paths[0], &format!("{before} # HUSH7\n{after}"));
            assert!(!masked.contains("HUSH"), "{masked}");
        }
    }
}

#[test]
fn masking_arbitrary_text_in_any_format_does_not_panic() {
    for (format, sample) in SAMPLES.iter().flat_map(|a| SAMPLES.map(|b| (a, b))) {
        let format = Format::of(Path::new(format.paths[0]));
        for line in sample.harmless.lines().chain(sample.private.lines()) {
            for (at, _) in line.char_indices().filter(|(_, c)| !c.is_alphanumeric()) {
                let (before, after) = line.split_at(at);
                for text in [before, after, &format!("{before}\u{a0}\u{e4}{after}")] {
                    format.mask(text, None, None);
                }
            }
        }
    }
}

#[test]
fn values_masked_in_files_are_also_masked_in_logs() {
    for sample in SAMPLES {
        let mut parts = sample.private.split(SLOT);
        let mut text = parts.next().unwrap().to_owned();
        let mut secrets = Vec::new();
        for part in parts {
            secrets.push(format!("HUSH{}x", secrets.len()));
            text = text + secrets.last().unwrap() + part;
        }
        let mut withheld = Withheld::default();
        Format::of(Path::new(sample.paths[0])).mask(&text, None, Some(&mut withheld));
        for secret in secrets {
            let log = withheld.mask_log(&format!("got '{secret}'"));
            assert_eq!(log, "got '***'", "{text}");
        }
    }
}

#[test]
fn log_masking_hides_secrets_but_keeps_ordinary_words_host_names_and_addresses() {
    let config = "# The container waits for DRBD; its password is swordfish\n\
        lxc.uts.name = web01\nlxc.environment = DEBUG=true\nlxc.environment = PIN=4711\n\
        lxc.environment = A=p@s\"s\nlxc.hook.start = /bin/x web01 10.0.0.1 -pletmein\n";
    let mut withheld = Withheld::default();
    Format::Lxc.mask(config, None, Some(&mut withheld));
    let log = "[147110.5] The container web01 waits for DRBD at 10.0.0.1: true\n";
    assert_eq!(withheld.mask_log(log), log);
    assert_eq!(
        withheld.mask_log("swordfish 4711 letmein token=new\nhttp://a:b@c\n"),
        "*** *** *** token=***\nhttp://***@c\n"
    );
    assert_eq!(
        withheld.mask_json(r#"{"4711": 4711, "a": [true, "is p@s\"s"]} swordfish"#),
        r#"{"4711": 4711, "a": [true, "is ***"]} ***"#
    );
}

#[test]
fn masking_keeps_the_keys_and_options_that_doctor_checks() {
    for (path, text, expected) in [
        (
            "/etc/network/interfaces",
            "pre-up modprobe x y; ip link add br0 type bridge # z",
            "pre-up modprobe masked; ip link add br0 type bridge # masked",
        ),
        (
            "/etc/fstab",
            "/dev/drbd0 /srv btrfs x=y,noauto",
            "/dev/drbd0 /srv btrfs masked,noauto",
        ),
        (
            "/etc/modprobe.d/a.conf",
            "options drbd x=y usermode_helper=disabled",
            "options drbd masked usermode_helper=disabled",
        ),
        (
            "/etc/drbd.conf",
            "fence-peer \"/a/drbd-helper fence-peer || x\"; shared_secret y; protocl C;",
            "fence-peer \"/a/drbd-helper masked; masked\"; shared_secret masked; protocl masked;",
        ),
        (
            "/a/config",
            "\u{feff}lxc.rootfs.pth = /x\rlxc.tty.max = 1 # y\nlxc.arch z\n\0lxc.arch = z",
            "\u{feff}lxc.rootfs.pth = masked\rlxc.tty.max = 1 # masked\nlxc.arch masked\n\0masked",
        ),
    ] {
        assert_eq!(masked(path, text), expected);
    }
}

#[test]
fn liblxc_rejects_the_same_lines_before_and_after_masking() {
    let judge = ConfigChecker::of_this_machine();
    let rejected = |text: &str| {
        let findings = ConfigFile::parse(text.as_bytes()).check_by(&judge);
        Vec::from_iter(findings.into_iter().map(|finding| finding.line))
    };
    let text = [LXC.harmless, LXC.private].concat();
    let text = text.replace("= §\n", "= A=x\n").replace(SLOT, "x");
    assert_eq!(rejected(&masked("config", &text)), rejected(&text));
}

#[test]
fn masked_drbd_reactor_config_keeps_its_promoter_resources() {
    let text = masked(REACTOR.paths[0], REACTOR.private);
    let table: toml::Table = text.parse().unwrap();
    assert!(table["promoter"][0]["resources"]["r1"].is_table(), "{text}");
}

#[test]
fn masked_drbd_conf_is_as_valid_as_before() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("drbd.conf");
    let errors = |text: &str| {
        std::fs::write(&file, text).unwrap();
        let error = drbd_conf::Config::load(&file).err();
        let all = error.iter().flat_map(drbd_conf::Error::diagnostics);
        Vec::from_iter(all.map(|d| (d.code, d.location.as_ref().map(|at| at.line))))
    };
    let check = |text: &str| assert_eq!(errors(&masked("drbd.conf", text)), errors(text), "{text}");
    for (section, name, values) in drbd_conf::every_option() {
        let section = section.keyword();
        for value in values.iter().map(String::as_str).chain(["a b"]) {
            // An unquoted secret has always been masked as one word.
            if name != "shared-secret" {
                check(&format!("common {{ {section} {{\n{name} {value}; }} }}"));
            }
        }
    }
    check("\u{feff}global { }");
    check("# a\rglobal { }\r");
    check("common { handlers {\npri-lost \"a; } }");
    check("common { handlers {\npri-lost 'a'; } }");
}
