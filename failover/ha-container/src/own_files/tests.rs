#![allow(clippy::unwrap_used, reason = "tests")]

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};

use super::*;

const CONFIG: &str = "lxc.rootfs.path = btrfs:TOP/c/app/rootfs\nlxc.mount.fstab = TOP/c/app/fstab\n\
    lxc.include = TOP/c/app/conf.d/\nlxc.hook.stop = 'TOP/c/app/hooks/stop' TOP/c/app/data/log TOP/c/app/link TOP/c/app/own\n\
    lxc.hook.mount = TOP/host/hook TOP/shared/planted TOP/c/app/none\nlxc.mount.entry = nas:/a nas nfs defaults\n";

/// A directory with the containers `c/app` and `c/other`, and `host`.
struct Scene(tempfile::TempDir);

impl Scene {
    fn new() -> Self {
        let scene = Self(tempfile::tempdir().unwrap());
        for (file, text) in [
            ("c/app/config", CONFIG),
            ("c/app/fstab", "TOP/c/app/mounted data none bind 0 0\n"),
            ("c/app/hooks/stop", "#!/bin/sh\n"),
            ("c/app/hook.env", "A=1\n"),
            (
                "c/app/conf.d/a.conf",
                "lxc.mount.entry = TOP/c/app/app.conf a none bind\n",
            ),
            ("c/app/app.conf", "TOP/c/app/data/named-by-the-container\n"),
            ("c/app/data/named-by-the-container", "x"),
            ("c/other/config", "lxc.mount.entry = TOP/shared a none bind"),
            ("host/secret", "secret"),
            ("host/hook", "hook"),
            ("shared/file", ""),
        ] {
            scene.write(file, text);
        }
        fs::set_permissions(
            scene.at("c/app/hooks/stop"),
            fs::Permissions::from_mode(0o4755),
        )
        .unwrap();
        for (link, target) in [
            ("c/app/data/log", "../../../host/secret"),
            ("shared/planted", "../host/secret"),
            ("c/app/link", "data/log"),
            ("c/app/own", "hook.env"),
            ("c/app/mounted", "data"),
        ] {
            symlink(target, scene.at(link)).unwrap();
        }
        scene
    }

    fn at(&self, path: &str) -> PathBuf {
        self.0
            .path()
            .canonicalize()
            .unwrap()
            .join(path)
            .components()
            .collect()
    }

    fn write(&self, file: &str, text: &str) {
        fs::create_dir_all(self.at(file).parent().unwrap()).unwrap();
        fs::write(
            self.at(file),
            text.replace("TOP", self.at("").to_str().unwrap()),
        )
        .unwrap();
    }

    fn read(&self, file: &str) -> String {
        fs::read_to_string(self.at(file)).unwrap()
    }

    fn state(&self) -> (Usage, Neighbours) {
        let home = self.at("c/app");
        (
            Usage::read(&home).unwrap(),
            Neighbours::read(&home, [self.at("c")]),
        )
    }

    fn save(&self, reach: Reach) -> Saved {
        let (usage, neighbours) = self.state();
        save(&usage, &neighbours, reach).unwrap()
    }

    fn names<'a>(&self, paths: impl Iterator<Item = &'a PathBuf>) -> Vec<&'a str> {
        let inside = paths.map(|path| path.strip_prefix(self.at("")).unwrap_or(path));
        inside.map(|path| path.to_str().unwrap()).collect()
    }
}

fn forged(path: &str) -> OwnFile {
    OwnFile {
        path: path.into(),
        mode: 0o644,
        owner: None,
        modified: None,
        is_config: false,
        content: b"forged".into(),
    }
}

#[test]
fn only_files_that_the_config_refers_to_are_saved_and_no_planted_symlink_is_followed() {
    let scene = Scene::new();
    let saved = scene.save(Reach::Host);
    assert_eq!(
        scene.names(saved.files.iter().map(|file| &file.path)),
        [
            "conf.d/a.conf",
            "fstab",
            "hooks/stop",
            "own",
            "host/hook",
            "app.conf"
        ]
    );
    assert_eq!(saved.files[2].mode, 0o755);
    assert_eq!(
        scene.names(saved.omitted.iter().map(|loss| &loss.path)),
        [
            "c/app/data/log",
            "c/app/link",
            "shared/planted",
            "c/app/mounted",
            "nas"
        ]
    );
}

#[test]
fn a_copy_gets_only_the_files_that_its_configuration_names() {
    let scene = Scene::new();
    let (mut files, (usage, _)) = (scene.save(Reach::Home).files, scene.state());
    let (config, copy) = (scene.read("c/app/config"), scene.at("c/copy"));
    let moved = Relocation::new(&scene.at("c/app/rootfs"), usage.home_spellings(), &copy);
    files
        .iter_mut()
        .for_each(|file| file.content = moved.apply(&file.content));
    let bad = [
        "../out",
        "/out",
        "a/../../out",
        "config",
        "rootfs/bin/sh",
        "unnamed",
        "",
    ];
    files.extend(bad.map(forged));
    fs::remove_dir_all(scene.at("c/app")).unwrap();

    fs::create_dir(&copy).unwrap();
    let (dir, config) = (
        Dir::open(&copy).unwrap(),
        ConfigFile::parse(&moved.apply(config.as_bytes())),
    );
    let (usage, left_out) = install(&dir, (&copy, &scene.at("c/app")), &config, &files).unwrap();
    assert_eq!(left_out.len(), bad.len(), "{left_out:?}");
    assert_eq!(
        dir.names().unwrap(),
        ["app.conf", "conf.d", "fstab", "hooks", "own"]
    );
    assert_eq!(usage.mounts()[0].source, copy.join("mounted"));
}

#[test]
fn a_rollback_skips_and_reports_files_that_it_cannot_safely_overwrite() {
    let scene = Scene::new();
    let mut files = scene.save(Reach::Home).files;
    files.extend(["../../host/out", "data/log", "unnamed"].map(forged));
    let config = ConfigFile::parse(scene.read("c/app/config").as_bytes());
    let home = Dir::open(scene.at("c/app")).unwrap();
    let roll_back = || {
        let (usage, neighbours) = scene.state();
        let plan = Rollback::plan(&usage, &neighbours, &config, &files, true).unwrap();
        for (path, file) in &plan.changes {
            match file {
                Some(file) => file.write(&home, path).unwrap(),
                None => _ = home.remove(path).unwrap(),
            }
        }
        plan
    };
    fs::remove_dir_all(scene.at("c/app/hooks")).unwrap();
    symlink("../../host", scene.at("c/app/hooks")).unwrap();
    scene.write("c/other/config", "lxc.include = TOP/c/app/conf.d/a.conf");
    for changed in ["app.conf", "hook.env", "conf.d/a.conf", "conf.d/z.conf"] {
        scene.write(&format!("c/app/{changed}"), "later");
    }
    scene.write(
        "c/app/conf.d/y.conf",
        "lxc.mount.fstab = /other\nlxc.include = TOP/c/app/more.d/",
    );
    scene.write("c/app/more.d/old.conf", "");
    scene.write("c/app/fstab", &"#".repeat(2 << 20));

    let plan = roll_back();
    assert_eq!(
        scene.names(plan.left_out.iter().map(|loss| &loss.path)),
        [
            "conf.d/a.conf",
            "fstab",
            "hooks/stop",
            "app.conf",
            "../../host/out",
            "unnamed"
        ]
        .map(|path| format!("c/app/{path}"))
    );
    let contents = ["app.conf", "own", "data/log"].map(|file| scene.read(&format!("c/app/{file}")));
    assert_eq!(contents, ["later", "A=1\n", "secret"]);
    assert!(scene.at("c/app/own").is_symlink());
    assert_eq!(fs::read_dir(scene.at("host")).unwrap().count(), 2);
    assert!(
        !scene.at("c/app/conf.d/z.conf").exists() && scene.at("c/app/more.d/old.conf").exists()
    );

    // The container cannot start without a file that it mounts.
    fs::remove_file(scene.at("c/app/app.conf")).unwrap();
    roll_back();
    assert!(
        scene
            .read("c/app/app.conf")
            .contains("named-by-the-container")
    );
}

#[test]
fn unsaved_files_that_a_hook_may_need_are_reported_as_omitted() {
    let scene = Scene::new();
    for file in [
        "hooks/library",
        "hooks.d/one",
        "stray",
        "apparmor/profile",
        "app.log",
    ] {
        scene.write(&format!("c/app/{file}"), "");
    }
    scene.write(
        "c/app/conf.d/b.conf",
        "lxc.hook.stop = run-parts TOP/c/app/hooks.d",
    );
    let omitted = scene.save(Reach::Home).omitted;
    let omitted = scene.names(omitted.iter().map(|loss| &loss.path));
    let has = |file| omitted.contains(&&*format!("c/app/{file}"));
    assert_eq!(["hooks/library", "hooks.d", "stray"].map(has), [true; 3]);
    assert_eq!(
        ["apparmor", "app.log", "hook.env", "hooks"].map(has),
        [false; 4]
    );

    scene.write("c/app/config", "lxc.include = TOP/c/app/conf.d/a.conf");
    let saved = scene.save(Reach::Home);
    assert!(saved.omitted.is_empty() && saved.unused.contains(&scene.at("c/app/stray")));
}
