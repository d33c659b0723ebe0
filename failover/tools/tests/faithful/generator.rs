//! Makes random trees, as shell scripts.

use fastrand::Rng;

/// What the links in a tree point to. No operation may read or change it.
pub(crate) const HOST: &str = "/run/host";
const NAMES: [&str; 8] = [
    "a",
    "with space",
    "-dash",
    "new\nline",
    "ü",
    "q\"uote",
    "*",
    ".hidden",
];

#[derive(Clone)]
struct Dir {
    path: String,
    /// The path of its subvolume.
    subvolume: String,
}

/// A tree that grows, and the script that makes it. Paths are relative to its root.
pub(crate) struct Tree {
    rng: Rng,
    dirs: Vec<Dir>,
    /// Each regular file, with its subvolume. Those without copy-on-write are left out, since they cannot be shared.
    files: Vec<Dir>,
    subvolumes: Vec<String>,
    count: usize,
    script: Vec<String>,
    /// What forbids further changes, and so comes last.
    seals: Vec<String>,
}

impl Tree {
    pub(crate) fn new(seed: u64) -> Self {
        let root = Dir {
            path: ".".into(),
            subvolume: ".".into(),
        };
        Self {
            rng: Rng::with_seed(seed),
            dirs: vec![root],
            files: Vec::new(),
            subvolumes: Vec::new(),
            count: 0,
            script: Vec::new(),
            seals: Vec::new(),
        }
    }

    /// A script that adds every kind of thing `rounds` times, in a random order and at random places.
    pub(crate) fn grow(&mut self, rounds: usize) -> String {
        let kinds: [fn(&mut Self); 12] = [
            Self::directory,
            Self::subvolume,
            Self::layer,
            Self::file,
            Self::file,
            Self::sparse_file,
            Self::uncowed_file,
            Self::hard_link,
            Self::reflink,
            Self::hostile_link,
            Self::node,
            Self::locked,
        ];
        self.file();
        self.subvolume();
        for _ in 0..rounds {
            let mut order = kinds;
            self.rng.shuffle(&mut order);
            order.iter().for_each(|add| add(self));
        }
        std::mem::take(&mut self.script).join("\n")
    }

    /// A script that overwrites, punches and deletes files.
    pub(crate) fn wear(&mut self) -> String {
        for command in ["echo more >>", "fallocate -p -o 4096 -l 8192", "rm"] {
            let file = self
                .files
                .swap_remove(self.rng.usize(..self.files.len()))
                .path;
            self.script.push(format!("{command} '{file}'"));
        }
        std::mem::take(&mut self.script).join("\n")
    }

    /// A script that makes some files immutable and some subvolumes read-only. Those get no further entries.
    pub(crate) fn seal(&mut self) -> String {
        self.rng.shuffle(&mut self.subvolumes);
        let sealed = self.subvolumes.split_off(self.subvolumes.len() / 2);
        for list in [&mut self.dirs, &mut self.files] {
            list.retain(|entry| !sealed.contains(&entry.subvolume));
        }
        let read_only = sealed
            .iter()
            .map(|path| format!("btrfs property set -ts '{path}' ro true"));
        self.seals
            .drain(..)
            .chain(read_only)
            .collect::<Vec<_>>()
            .join("\n")
    }

    fn place(&mut self) -> Dir {
        let dir = self.rng.choice(&self.dirs).unwrap().clone();
        self.place_in(dir)
    }

    fn place_in(&mut self, dir: Dir) -> Dir {
        self.count += 1;
        let name = self.rng.choice(NAMES).unwrap();
        Dir {
            path: format!("{}/{name}{}", dir.path, self.count),
            ..dir
        }
    }

    /// Runs a command on a new path, and gives that random attributes.
    fn create(&mut self, command: &str, is_dir: bool) -> Dir {
        let place = self.place();
        let (path, mut id) = (&place.path, || {
            self.rng.choice([0, 33, 1500, 65_534]).unwrap()
        });
        let mut lines = vec![
            format!("f='{path}'; {command}"),
            format!("chown {}:{} \"$f\"", id(), id()),
        ];
        let acl = format!("setfacl -m u:{}:rw,g:{}:x", id(), id());
        let mode = self
            .rng
            .choice(["755", "640", "4755", "2770", "1777", "0"])
            .unwrap();
        lines.push(format!("chmod {mode} \"$f\""));
        let only_here = if is_dir {
            "setfacl -d -m g:1500:rwx"
        } else {
            "setcap cap_net_raw+ep"
        };
        let extras = [
            &acl,
            only_here,
            "setfattr -n user.a=b -v 0x0a003d0a",
            "setfattr -n trusted.t -v x",
            "chattr +dA",
        ];
        lines.extend(
            extras
                .iter()
                .filter(|_| self.rng.u8(..3) == 0)
                .map(|extra| format!("{extra} \"$f\"")),
        );
        self.script.push(lines.join("; "));
        place
    }

    fn directory(&mut self) {
        let dir = self.create("mkdir \"$f\"", true);
        self.dirs.push(dir);
    }

    fn subvolume(&mut self) {
        let path = self
            .create(
                "btrfs -q subvolume create \"$f\"; head -c 300K /dev/urandom >\"$f/base\"",
                true,
            )
            .path;
        self.add_subvolume(path);
    }

    /// A snapshot that has no subvolume in it: it would have a placeholder there, which is no directory of its own.
    fn layer(&mut self) {
        let is_leaf = |path: &&String| {
            !self
                .subvolumes
                .iter()
                .any(|other| other.starts_with(&format!("{path}/")))
        };
        let Some(lower) = self.subvolumes.iter().rfind(is_leaf).cloned() else {
            return;
        };
        let path = self.place_in(self.dirs[0].clone()).path;
        self.script.push(format!(
            "btrfs -q subvolume snapshot '{lower}' '{path}'; echo {} >'{path}/layer'",
            self.count
        ));
        self.add_subvolume(path);
    }

    fn add_subvolume(&mut self, path: String) {
        self.subvolumes.push(path.clone());
        let subvolume = path.clone();
        self.dirs.push(Dir { path, subvolume });
    }

    fn file(&mut self) {
        let size = self.rng.choice([0, 1, 3000, 4096, 200_001]).unwrap();
        let file = self.create(&format!("head -c {size} /dev/urandom >\"$f\""), false);
        self.files.push(file);
    }

    fn sparse_file(&mut self) {
        let at = self.rng.u32(..20);
        let command = format!(
            "echo data | dd of=\"$f\" bs=1M seek={at} status=none; truncate -s 20M \"$f\"; chattr +m \"$f\""
        );
        let file = self.create(&command, false);
        self.files.push(file);
    }

    fn uncowed_file(&mut self) {
        self.create(
            ": >\"$f\"; chattr +C \"$f\"; head -c 70K /dev/urandom >>\"$f\"; ln \"$f\" \"$f.link\"",
            false,
        );
    }

    fn hard_link(&mut self) {
        let file = self.rng.choice(&self.files).unwrap().clone();
        let dirs = self
            .dirs
            .iter()
            .filter(|dir| dir.subvolume == file.subvolume);
        let dir = self.rng.choice(Vec::from_iter(dirs)).unwrap().clone();
        let link = self.place_in(dir).path;
        self.script.push(format!("ln '{}' '{link}'", file.path));
    }

    fn reflink(&mut self) {
        let file = self.rng.choice(&self.files).unwrap().path.clone();
        self.create(&format!("cp --reflink=always '{file}' \"$f\""), false);
    }

    fn hostile_link(&mut self) {
        let targets = [
            HOST.to_owned(),
            format!("{HOST}/marker"),
            format!("{}{HOST}/new", "../".repeat(20)),
        ];
        for target in targets {
            let link = self.place().path;
            self.script.push(format!(
                "ln -s '{target}' '{link}'; chown -h 33:33 '{link}'"
            ));
        }
    }

    fn node(&mut self) {
        let (fifo, whiteout) = (self.place().path, self.place().path);
        self.script
            .push(format!("mkfifo '{fifo}'; mknod '{whiteout}' c 0 0"));
    }

    /// An immutable directory with a subvolume in it, and an append-only file with two names.
    fn locked(&mut self) {
        let path = self.place_in(self.dirs[0].clone()).path;
        self.script.push(format!(
            "(mkdir '{path}'; cd '{path}'; btrfs -q subvolume create inner; echo log >log; ln log again)"
        ));
        self.seals.push(format!(
            "chattr +a '{path}/log'; chattr +i '{path}/inner' '{path}'"
        ));
    }
}
