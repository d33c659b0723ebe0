//! GNU tar makes the archives.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::process::Command;

use super::*;

struct Scene(tempfile::TempDir);

impl Scene {
    /// Runs the script, which must write `a.tar`, beside the directories `tree` and `host`.
    fn new(script: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let script = format!("mkdir tree host; echo host >host/marker; {script}");
        let status = Command::new("sh")
            .args(["-ec", &script])
            .current_dir(&dir)
            .status();
        assert!(status.unwrap().success(), "{script}");
        Self(dir)
    }

    fn at(&self, path: &str) -> PathBuf {
        self.0.path().join(path)
    }

    fn unpack(&self) -> Result<()> {
        let top = Dir::open(&self.0).unwrap();
        top.remove_tree("root", |_| Ok::<_, Error>(false)).unwrap();
        let root = top.create_dir("root", 0o755).unwrap();
        let result = Archive::survey(&self.at("a.tar"))
            .and_then(|archive| unpack(&archive, None, &root, &mut |_| Ok(())));
        assert_eq!(top.dir("host").unwrap().names().unwrap(), ["marker"]);
        let marker = top.inode("host/marker").unwrap();
        assert_eq!(
            (marker.read(9).unwrap().unwrap(), marker.metadata().nlink()),
            (b"host\n".into(), 1)
        );
        result.map(|(_, lost)| assert_eq!(lost, []))
    }
}

#[test]
fn unpacking_gnu_and_posix_tar_formats_keeps_holes_links_long_names_and_times() {
    for options in [
        "--format=gnu",
        "--format=oldgnu --gzip",
        "--format=posix --sparse-version=0.0",
        "--format=posix --sparse-version=0.1",
        "--format=posix --sparse-version=1.0 --label=name",
        "--format=gnu --listed-incremental=list",
    ] {
        let scene = Scene::new(&format!(
            "cd tree; long=$(printf %0200d 1); mkdir $long; for n in $(seq 40); do echo $n | dd of=$long/sparse bs=1M seek=$n status=none; done
             truncate -s 20G $long/sparse; ln $long/sparse hard; ln -s $long/sparse soft; : >empty; touch -d @-3600 empty
             cd ..; tar -C tree --sparse {options} -cf a.tar ."
        ));
        scene.unpack().unwrap();
        let [soft, hard, empty] = ["root/soft", "root/hard", "root/empty"]
            .map(|path| fs::metadata(scene.at(path)).unwrap());
        assert_eq!(
            (soft.ino(), soft.len(), empty.mtime()),
            (hard.ino(), 20 << 30, -3600),
            "{options}"
        );
        assert!(hard.blocks() < 20_000, "{options}");
        let mut text = [0; 4];
        File::open(scene.at("root/hard"))
            .unwrap()
            .read_at(&mut text, 37 << 20)
            .unwrap();
        assert_eq!(&text, b"37\n\0", "{options}");
    }
}

#[test]
fn no_archive_member_is_unpacked_outside_the_root() {
    for (script, inside) in [
        ("tar -cPf a.tar --transform 's,.*,../host/new,' file", None),
        (
            "ln file link; tar -cPf a.tar --transform 's,file,../host/marker,RS' file link",
            None,
        ),
        (
            "ln -s $PWD/host out; ln file link; tar -cf a.tar --transform 's,file,out/marker,RS' out file link",
            None,
        ),
        (
            "ln -s loop loop; tar -cf a.tar --transform 's,file,loop/new,' loop file",
            None,
        ),
        (
            "ln -s ../../host out; tar -cf a.tar --transform 's,file,out/new,' out file",
            Some("host/new"),
        ),
        (
            "ln -s /host out; tar -cf a.tar --transform 's,file,out/new,' out file",
            Some("host/new"),
        ),
        (
            "ln -s $PWD/host/marker out; tar -cf a.tar --transform 's,file,out,' out file",
            Some("out"),
        ),
        ("tar -cPf a.tar --transform 's,.*,/new,' file", Some("new")),
    ] {
        let scene = Scene::new(&format!("echo own >file; {script}"));
        assert_eq!(scene.unpack().is_ok(), inside.is_some(), "{script}");
        if let Some(path) = inside {
            assert_eq!(
                fs::read(scene.at("root").join(path)).unwrap(),
                b"own\n",
                "{script}"
            );
        }
    }
}

#[test]
fn a_damaged_archive_is_an_error_and_never_a_panic() {
    let scene = Scene::new(
        "seq 300 >tree/a; truncate -s 1M tree/a; ln -s a tree/b; tar -C tree -b1 --sparse --format=posix -cf a.tar .",
    );
    let whole = fs::read(scene.at("a.tar")).unwrap();
    let write = |bytes: &[u8]| fs::write(scene.at("a.tar"), bytes).unwrap();
    for cut in (0..whole.len() - 512).step_by(256) {
        write(&whole[..cut]);
        assert!(scene.unpack().is_err(), "{cut} bytes");
    }
    for at in (0..whole.len()).filter(|at| whole[*at] != 0).step_by(7) {
        let mut changed = whole.clone();
        changed[at] = b'9';
        write(&changed);
        // Content has no checksum.
        let _ = scene.unpack();
    }
    let scene = Scene::new("seq 9999 >tree/a; tar -C tree -czf whole .; head -c -4 whole >a.tar");
    assert!(
        scene
            .unpack()
            .unwrap_err()
            .to_string()
            .contains("gzip failed")
    );
}

#[test]
fn unpacking_reserves_disk_space_for_extended_attributes() {
    let scene = Scene::new(
        "cd tree; mkdir $(seq 20); tar --format=posix --pax-option=SCHILY.xattr.user.a:=$(printf %03000d 0) -cf ../a.tar *",
    );
    let mut reserved = 0;
    let mut count = |bytes| {
        reserved += bytes;
        Ok(())
    };
    let root = Dir::open(scene.at("host")).unwrap();
    let archive = Archive::survey(&scene.at("a.tar")).unwrap();
    drop(unpack(&archive, None, &root, &mut count).unwrap());
    assert!(reserved >= 20 * 2 * 3000, "{reserved}");
}
