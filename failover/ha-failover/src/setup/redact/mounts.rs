//! fstab, mountinfo, and the sources and options of mounts in other files.

use super::masker::{Masker, next_word, unquoted};
use super::shape::{among, is_absolute_path, is_identifier, is_keyword, is_number, is_path};

const VIRTUAL_SOURCES: &str = "binfmt_misc bpf cgroup cgroup2 configfs debugfs devpts devtmpfs \
    efivarfs fusectl hugetlbfs lxcfs mqueue none nsfs overlay proc pstore ramfs rootfs run \
    securityfs shm sunrpc sys sysfs systemd-1 tmpfs tracefs udev";
const TAGS: &str = "ID LABEL PARTLABEL PARTUUID UUID";
const FLAGS: &str = "_netdev acl allow_other async atime auto autodefrag barrier bind blkio \
    compress compress-force cpu cpuacct cpuset datacow datasum default_permissions defaults \
    degraded dev devices diratime direct dirsync discard exec flushoncommit freezer guest hard \
    hugetlb inode64 lazytime loop memory memory_recursiveprot net_cls net_prio noacl noatime \
    noauto noautodefrag nobarrier nodatacow nodatasum nodev nodiratime nodiscard noexec nofail \
    noflushoncommit nospace_cache nossd nosuid nosymfollow notreelog nouser nsdelegate optional \
    perf_event pids private rbind relatime relative remount ro rprivate rshared rslave rw seclabel \
    shared skip_balance slave soft space_cache ssd ssd_spread strictatime suid sw sync user \
    user_subvol_rm_allowed user_xattr users x-systemd.automount";
/// Options that take a number or a keyword.
const SETTINGS: &str = "commit compress compress-force create data dir_mode discard dmask errors \
    fatal_errors fd file_mode fmask gid group_id hidepid max_inline maxproto minproto mode nfsvers \
    nr_inodes pagesize pgrp pipe_ino port proto ptmxmode resgid resuid retrans rsize size \
    space_cache subvolid thread_pool timeo timeout uid umask user_id vers wsize \
    x-systemd.device-timeout x-systemd.idle-timeout x-systemd.mount-timeout";
const PATHS: &str = "credentials device idmap lowerdir subvol upperdir workdir x-systemd.after \
    x-systemd.before x-systemd.requires x-systemd.requires-mounts-for";
/// Options that are named without their values.
const LOGINS: &str = "domain key name pass passwd password password2 secret token user username";

/// A line of fstab.
pub(super) fn fstab_entry(out: &mut Masker<'_>, line: &str) {
    entry(out, line, |target| {
        is_mount_point(target) || among("none swap", target)
    });
}

/// A value of `lxc.mount.entry`, whose target may be relative.
pub(super) fn lxc_entry(out: &mut Masker<'_>, value: &str) {
    entry(out, value, is_path);
}

fn entry(out: &mut Masker<'_>, mut rest: &str, is_target: fn(&str) -> bool) {
    let has_target = is_target(next_word(next_word(rest).2).1);
    for index in 0..4 {
        let (gap, field, after) = next_word(rest);
        if field.starts_with('#') {
            break;
        }
        out.keep(gap);
        match index {
            0 => out.keep_if(is_source(field), field),
            1 => out.keep_if(has_target, field),
            2 => out.keep_if(has_target && field.split(',').all(is_keyword), field),
            _ => options(out, field),
        }
        rest = after;
    }
    out.words(rest, |at, word| at < 2 && among("0 1 2", word));
}

/// A line of `/proc/PID/mountinfo`.
pub(super) fn mountinfo_entry(out: &mut Masker<'_>, line: &str) {
    let is_pair = |word: &str| {
        let pair = word.split_once(':');
        pair.is_some_and(|(name, number)| is_keyword(name) && is_number(number))
    };
    // The position after the `-` that ends the optional fields.
    let mut after_separator = None;
    for (index, field) in line.split(' ').enumerate() {
        out.keep(if index == 0 { "" } else { " " });
        match (index, after_separator.map(|first| index - first)) {
            (0 | 1, _) => out.keep_if(is_number(field), field),
            (3 | 4, _) => out.keep_if(is_mount_point(field), field),
            (5, _) | (_, Some(2)) => options(out, field),
            (6.., None) if field == "-" => {
                out.keep(field);
                after_separator = Some(index + 1);
            }
            (_, None) => out.keep_if(is_pair(field) || field == "unbindable", field),
            (_, Some(0)) => out.keep_if(is_keyword(field), field),
            (_, Some(1)) => out.keep_if(is_source(field), field),
            _ => out.hide(field),
        }
    }
}

/// Options with commas between them.
pub(super) fn options(out: &mut Masker<'_>, options: &str) {
    for (index, option) in options.split(',').enumerate() {
        out.keep(if index == 0 { "" } else { "," });
        let Some((name, value)) = option.split_once('=') else {
            out.keep_if(among(FLAGS, option), option);
            continue;
        };
        let harmless = match name {
            _ if among(SETTINGS, name) => is_number(value) || is_keyword(value),
            _ if among(PATHS, name) => is_path(value),
            _ if among(LOGINS, name) => false,
            _ => {
                out.hide(option);
                continue;
            }
        };
        out.keep(name);
        out.keep("=");
        out.keep_if(harmless, value);
    }
}

/// A device, a directory, or a share without a login.
pub(super) fn is_source(word: &str) -> bool {
    if let Some((tag, value)) = word.split_once('=') {
        return among(TAGS, tag) && is_path(unquoted(value).1);
    }
    let export = word.split_once(":/");
    among(VIRTUAL_SOURCES, word)
        || is_absolute_path(word)
        || is_path(word) && export.is_some_and(|(host, _)| is_identifier(host))
}

fn is_mount_point(word: &str) -> bool {
    word.starts_with('/') && !word.contains("://")
}
