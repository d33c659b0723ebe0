//! Runs the console blocks of the guide and of the operations and troubleshooting pages on two nodes.
#![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]

use std::io::{BufRead, BufReader};
use std::path::Path;

use testkit::{Cluster, DEADLINE, FAILOVER};
use uml_lab::{Child, Command, Disk, Ssh};

const GUIDE: &str = include_str!("../../../docs/getting-started/guide.md");
const PAGES: [&str; 8] = [
    "operations/daily",
    "operations/backups",
    "operations/replace",
    "troubleshooting/node-lost",
    "troubleshooting/link-lost",
    "troubleshooting/split-brain",
    "troubleshooting/interrupted",
    "troubleshooting/probe-fails",
];

/// Parts of the guide's machines that its files do not create: names of the disks, the power
/// switch, a root file system. Its init serves HTTP, and has a stop signal of its own.
const MACHINE: &str = r#"
set -e
ln -sf /dev/ubda /dev/sdb; ln -sf /dev/ubda1 /dev/sdb1
ln -sf /run/lab/power /usr/local/sbin/power
mkdir -p /srv/store1 /var/backups/web /srv/images/web/etc
cp -a /run/rootfs/. /srv/images/web
echo 'lxc.signal.halt = SIGUSR1' >>/root/web.config
ip address replace 10.1.0.5/24 dev br0
"#;
/// What the packages install otherwise.
const PROGRAMS: &str = r#"
for program in failover backup; do ln -sf $PROGRAMS/$program /usr/local/sbin/$program; done
"#;
const INITTAB: &str = "\
::respawn:/bin/busybox httpd -f -p 80 -h /etc
::shutdown:/bin/busybox sync
";

/// The files of the guide: a line that ends with a path, and the block after it.
fn files() -> Vec<(&'static str, &'static str)> {
    let parts: Vec<&str> = GUIDE.split("```").collect();
    let mut files = Vec::new();
    for pair in parts.windows(2).step_by(2) {
        let Some(before) = pair[0].trim_end().strip_suffix("`:") else {
            continue;
        };
        let (_, path) = before.rsplit_once('`').unwrap();
        let (_, content) = pair[1].split_once('\n').unwrap();
        files.push((path, content));
    }
    files
}

/// The expected exit status of a command of the guide: 0, or as in the comment after it.
fn expected(line: &str) -> i32 {
    line.rsplit_once("exit status ")
        .map_or(0, |(_, status)| status.trim().parse().unwrap())
}

/// The lines of the console blocks of a page.
fn lines(page: &'static str) -> impl Iterator<Item = &'static str> {
    let blocks = page.split("```console\n").skip(1);
    blocks.flat_map(|block| block.split("```").next().unwrap().lines())
}

/// The words of a command; text in quotation marks is one word.
fn words(command: &str) -> Vec<&str> {
    let parts = command.split('"').enumerate();
    let words = parts.flat_map(|(n, part)| match n % 2 {
        0 => part.split_whitespace().collect(),
        _ => vec![part],
    });
    words.collect()
}

fn provision(cluster: &Cluster, node: &str, ssh: &Ssh) {
    furnish_for(cluster, node, &format!("{MACHINE}{PROGRAMS}"));
    let node = cluster.node(node);
    ssh.serve(&node, |key| testkit::authorized_key(&node, key))
        .unwrap();
}

fn furnish_for(cluster: &Cluster, node: &str, script: &str) {
    let node_ = cluster.node(node);
    for (path, content) in files() {
        node_.write_file(path, content, 0o600).unwrap();
    }
    node_
        .write_file("/run/rootfs/etc/inittab", INITTAB, 0o644)
        .unwrap();
    cluster.create_bridge_and_image(node);
    let programs = Path::new(FAILOVER).parent().unwrap();
    let machine = Command::new("/bin/sh")
        .args(["-c", script])
        .env("PROGRAMS", programs)
        .env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin")
        .deadline(5 * DEADLINE);
    let output = node_.run(machine).unwrap();
    assert!(output.status.success(), "{}", output.stderr_text());
}

/// A page that is played: its commands in order, what happens between them, and the output that it shows.
struct Play<'a> {
    cluster: &'a Cluster,
    ssh: &'a Ssh,
    /// A command that waits for the next one.
    waits: Option<(&'static str, Child)>,
    /// Where the next command is killed.
    dies_at: Option<&'static str>,
    /// The output of the last command, from the part on that the page has not shown yet.
    said: String,
    done: usize,
    /// Sample output that was not printed. Collected, so that one run finds all of it.
    outdated: Vec<String>,
}

/// Normalizes line breaks, numbers and the units of durations, which differ between a page and a run.
fn plain(text: &str) -> String {
    let words = text.split_whitespace().collect::<Vec<_>>().join(" ");
    let mut plain = String::new();
    for letter in words.chars() {
        match letter.is_ascii_digit() {
            true if plain.ends_with('0') => {}
            true => plain.push('0'),
            false => plain.push(letter),
        }
    }
    plain.replace("0.0", "0").replace("0 ms", "0 s")
}

impl Play<'_> {
    /// Plays a page, or the part of it that is given.
    fn play(&mut self, page: &'static str) {
        let mut shown = String::new();
        for line in lines(page) {
            let event = line.strip_prefix('(').and_then(|l| l.strip_suffix(')'));
            let is_command = ["node1# ", "node2# "].iter().any(|p| line.starts_with(p));
            if !is_command && event.is_none() {
                shown.push_str(line);
                shown.push(' ');
                continue;
            }
            self.shows(&std::mem::take(&mut shown));
            match event {
                Some(event) => self.happens(event),
                None => self.runs(line),
            }
        }
        self.shows(&shown);
    }

    /// What the page shows has to be in the output, in this order; `…` stands for what it leaves out.
    fn shows(&mut self, shown: &str) {
        let mut rest = plain(&self.said);
        for part in plain(shown).split('…').map(str::trim) {
            let Some(at) = rest.find(part) else {
                self.outdated.push(format!(
                    "the page shows:\n{part}\nbut the output was:\n{}",
                    self.said
                ));
                continue;
            };
            rest.drain(..at + part.len());
        }
    }

    fn assert_samples_match(&self) {
        assert!(self.outdated.is_empty(), "{}", self.outdated.join("\n"));
    }

    fn happens(&mut self, event: &'static str) {
        let cluster = self.cluster;
        let wire = cluster.lab.wire("repl");
        let inittab = |text: &str| {
            let file = "/srv/store1/containers/web/rootfs/etc/inittab";
            let node = cluster.node("node1");
            node.write_file(file, text, 0o644).unwrap();
        };
        if let Some(step) = event.strip_prefix("the next command is killed in the step ") {
            self.dies_at = Some(step);
            return;
        }
        match event {
            "the link between the nodes breaks, and DRBD notices" => {
                wire.cut_all();
                for (node, _) in testkit::HOSTS {
                    self.await_apart(node);
                }
            }
            "the link is repaired" => wire.heal_all(),
            "the link is repaired, and DRBD compares the data" => {
                wire.heal_all();
                cluster.await_split_brain();
            }
            "an upgrade in the container breaks its web server" => {
                inittab("::respawn:/bin/busybox sleep 1000\n");
            }
            "the web server is repaired" => inittab(INITTAB),
            "node2 boots with a blank disk" => self.blank_node2(),
            "node2 is reinstalled" => {
                self.runs("node2# failover shutdown");
                cluster.sh("node2", "rm -r /var/lib/ha-failover/*");
                self.blank_node2();
            }
            _ => {
                let (node, what) = event.split_once(' ').unwrap();
                if what == "is switched on" {
                    cluster.node(node).boot().unwrap();
                    provision(cluster, node, self.ssh);
                    return;
                }
                assert!(what.starts_with("loses power"), "{event}");
                cluster.node(node).kill().unwrap();
                if let Some((_, on)) = what.split_once("DRBD on ") {
                    self.await_apart(on.split_once(' ').unwrap().0);
                }
            }
        }
    }

    /// Erases the disk of node2, which must not be in use, and reboots the node.
    fn blank_node2(&mut self) {
        let erase = "dd if=/dev/zero of=/dev/ubda bs=1M count=192 conv=fsync && sync";
        self.cluster.sh("node2", erase);
        self.happens("node2 loses power");
        self.happens("node2 is switched on");
    }

    /// Waits until DRBD on a node has noticed that it is alone. If it serves, its writes wait from then on.
    fn await_apart(&self, node: &str) {
        self.cluster.await_status(node, "alone", |facts| {
            let drbd = &facts["drbd"];
            testkit::peer(facts)["link"] != "Connected"
                && (drbd["role"] != "Primary" || drbd["suspended_for_fencing"] == true)
        });
    }

    fn runs(&mut self, line: &'static str) {
        let (node, command) = line.split_once("# ").unwrap();
        let (command, comment) = command.split_once("  #").unwrap_or((command, ""));
        let words = words(command);
        let killed = self.dies_at.take();
        // A drill is several operations in one command.
        let deadline = 5 * DEADLINE;
        let dies_at = killed.map(|step| format!("--die-at=before:{step}"));
        let command = Command::new(Path::new("/usr/local/sbin").join(words[0]))
            .args(dies_at)
            .args(&words[1..])
            .deadline(deadline);
        let child = self.cluster.node(node).spawn(command).unwrap();
        if comment.ends_with("waits for the other node") {
            self.waits = Some((line, child));
            return;
        }
        if comment.ends_with("waits for the next command") {
            // The next command comes when this one says that it is ready, as a person would do it.
            let mut said = BufReader::new(child.stdout()).lines().map(Result::unwrap);
            assert!(said.any(|said| said.ends_with("armed")), "{line} has ended");
            drop(said);
            self.waits = Some((line, child));
            return;
        }
        let output = child.wait(deadline).unwrap();
        self.ended(line, killed.is_some(), &output);
        if let Some((first, child)) = self.waits.take() {
            self.ended(first, false, &child.wait(deadline).unwrap());
        }
        self.done += 1;
    }

    fn ended(&mut self, line: &str, killed: bool, output: &uml_lab::Output) {
        self.said = output.stdout_text() + &output.stderr_text();
        eprintln!("{line}\n{}", self.said);
        let status = output.status.code();
        assert!(
            killed || status == Some(expected(line)),
            "{line}: {status:?}"
        );
    }
}

/// Boots the machines of the guide.
fn boot(name: &str) -> Option<(Cluster, Ssh)> {
    assert_eq!(
        files().iter().map(|(path, _)| *path).collect::<Vec<_>>(),
        [
            "/etc/drbd.conf",
            "/etc/ha-failover/placement.toml",
            "/root/web.config"
        ]
    );
    let disks = [Disk::new("192M")];
    let cluster = Cluster::builder(name, "", "")
        .disks(&disks)
        .packages(&testkit::SSH)
        .boot()?;
    let ssh = Ssh::new(&cluster.node("node1"), &testkit::HOSTS).unwrap();
    for node in ["node1", "node2"] {
        provision(&cluster, node, &ssh);
    }
    Some((cluster, ssh))
}

fn play<'a>((cluster, ssh): &'a (Cluster, Ssh)) -> Play<'a> {
    Play {
        cluster,
        ssh,
        waits: None,
        dies_at: None,
        said: String::new(),
        done: 0,
        outdated: Vec::new(),
    }
}

#[test]
fn commands_of_the_guide_run_and_match_the_sample_output() {
    let Some(nodes) = boot("guide") else {
        return;
    };
    let mut play = play(&nodes);
    play.play(GUIDE);
    play.assert_samples_match();
    let (done, cluster) = (play.done, &nodes.0);
    assert!(done >= 28, "only {done} commands of the guide were run");
    // After section 6 of the guide no writes are suspended any more.
    let status = cluster.status("node1");
    assert_eq!(status["facts"]["drbd"]["suspended_for_fencing"], false);
    // The state at the end of the guide, found without the programs.
    let mounted = |node: &str| {
        let mounts = cluster.node(node).read_file("/proc/mounts").unwrap();
        String::from_utf8(mounts).unwrap().contains(" /srv/store1 ")
    };
    assert!(mounted("node1") && !mounted("node2"));
}

/// The pages for every day and for emergencies, one after the other: each leaves the nodes as it has found them. `PAGE`
/// names one of them.
#[test]
#[ignore = "deep"]
fn deep_commands_of_the_operations_pages_run_and_match_the_sample_output() {
    let Some(nodes) = boot("pages") else {
        return;
    };
    let mut play = play(&nodes);
    play.play(GUIDE.split_once("\n## 4. ").unwrap().0);
    let docs = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs");
    let only = std::env::var("PAGE").unwrap_or_default();
    for name in PAGES.iter().filter(|name| name.contains(&only)) {
        eprintln!("\n==== {name}");
        let page = std::fs::read_to_string(docs.join(name).with_extension("md"));
        play.play(page.unwrap().leak());
        nodes.0.await_connected("node1", "r0");
    }
    play.assert_samples_match();
}

/// From the packages to the first move, with the commands of README.md.
#[test]
#[ignore = "needs what `./package` makes; `./package --test` runs it"]
fn packages_on_empty_disks_reach_a_first_switchover_with_the_readme_commands() {
    let packages = std::env::var("PACKAGES").unwrap();
    let disks = [Disk::new("192M")];
    let needs = testkit::SSH;
    let Some(cluster) = Cluster::builder("empty", "", "")
        .disks(&disks)
        .packages(&needs)
        .memory("768M")
        .boot()
    else {
        return;
    };
    let ssh = Ssh::new(&cluster.node("node1"), &testkit::HOSTS).unwrap();
    for name in ["node1", "node2"] {
        furnish_for(&cluster, name, &format!("{MACHINE}{}", testkit::SYSTEMD));
        let inside = |key: &str| format!("command=\"/run/inside\" {key}");
        ssh.serve(&cluster.node(name), inside).unwrap();
        // `create` pins the host keys that the default configuration names.
        cluster.sh(name, "cp /run/ssh/sshd_config /etc/ssh/");
    }
    let run = |node: &str, script: &str| {
        let node = cluster.node(node);
        let file = "/run/script";
        node.write_file(file, script, 0o600).unwrap();
        let command = Command::new("/run/inside").arg("sh /run/script 2>&1");
        let output = node.run(command.deadline(5 * DEADLINE)).unwrap();
        let said = output.stdout_text() + &output.stderr_text();
        assert!(output.status.success(), "{script}\n{said}");
        said
    };
    for node in ["node1", "node2"] {
        run(node, "rm /etc/drbd.conf /etc/ha-failover/placement.toml");
        run(node, &format!("apt install {packages}/ha-failover_*.deb"));
        run(
            node,
            "echo root:1000000:65536 | tee -a /etc/subuid /etc/subgid",
        );
    }
    run("node1", "echo lxc.signal.halt = SIGUSR1 >/root/halt");
    let (_, mut commands) = testkit::readme_commands("I begin with empty disks.");
    // The others need a witness and BMCs: `./demo --stock` runs them.
    commands.truncate(2);
    commands.push(("node1", "failover switch r0"));
    let begun = std::time::Instant::now();
    for (node, command) in &commands {
        // The lab reaches no image server. `./demo --stock` runs the template.
        let here = command.replace(
            "--template",
            "--rootfs /srv/images/web --config /root/halt --ready tcp:80 #",
        );
        let said = run(node, &here);
        eprintln!("{node}# {command}\n{said}");
    }
    eprintln!("{} s", begun.elapsed().as_secs());
    assert_eq!(cluster.status("node1")["serving"], false);
    assert_eq!(cluster.status("node2")["serving"], true);
    let page = "/bin/busybox wget -qO- http://10.1.0.20/inittab";
    assert!(run("node2", page).contains("httpd"));
}

/// A command without its values: the program, the subcommand and the flags.
fn outline(command: &str) -> Vec<&str> {
    let words = command.split_whitespace().enumerate();
    let kept = words.filter(|(n, word)| *n < 2 || word.starts_with("--"));
    kept.map(|(_, word)| word).collect()
}

#[test]
fn every_remedy_command_in_the_docs_is_run_by_a_scenario_or_page() {
    let root = testkit::workspace_root();
    let texts = |dir: &str| {
        let files = std::fs::read_dir(root.join(dir)).unwrap();
        let files = files
            .map(|file| file.unwrap().path())
            .filter(|path| path.is_file());
        Vec::from_iter(files.map(|path| std::fs::read_to_string(path).unwrap()))
    };
    let page = |name: &str| std::fs::read_to_string(root.join(format!("docs/{name}.md"))).unwrap();
    let mut played = [texts("testing/scenarios"), texts("testing/scenarios/agent")].concat();
    played.retain(|text| text.contains("\ncluster ") && !text.contains("```"));
    for text in PAGES.map(page).iter().map(String::as_str).chain([GUIDE]) {
        played.extend(
            text.split("```")
                .filter(|block| block.starts_with("console"))
                .map(str::to_owned),
        );
    }
    let played = played.join("\n").replace(" --json", "");
    let is_command = |text: &&str| {
        ["failover ", "failover-agent ", "backup "]
            .iter()
            .any(|p| text.starts_with(p))
    };
    let commands = played
        .split(['\n', ';', '|', '&'])
        .map(|part| part.trim_start_matches('>').trim());
    let commands = commands.map(|part| {
        part.split_once("$ ")
            .or(part.split_once("# "))
            .map_or(
                part,
                |(node, rest)| if node.contains(' ') { part } else { rest },
            )
    });
    let commands = Vec::from_iter(
        commands
            .map(|part| part.trim_start_matches("do "))
            .filter(is_command)
            .map(outline),
    );
    let mut unplayed = Vec::new();
    let pages = [
        texts("docs/troubleshooting"),
        vec![page("introduction/limits")],
    ]
    .concat();
    for (n, part) in pages.iter().flat_map(|page| page.split("```").enumerate()) {
        let remedies = match n % 2 {
            0 => Vec::from_iter(part.split('`').skip(1).step_by(2)),
            _ => part.lines().filter(|_| part.starts_with("sh")).collect(),
        };
        let is_played = |remedy: &&str| {
            commands
                .iter()
                .any(|c| outline(remedy).iter().all(|word| c.contains(word)))
        };
        unplayed.extend(
            remedies
                .into_iter()
                .filter(is_command)
                .filter(|remedy| !is_played(remedy)),
        );
    }
    assert!(commands.len() > 100 && unplayed.is_empty(), "{unplayed:#?}");
}
