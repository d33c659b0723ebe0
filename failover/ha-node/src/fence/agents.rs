//! What is known about the agents of the fence-agents project.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use node_ops::program;

/// The common flags that are off by default, for an agent that gives no metadata.
const FLAGS: &str = "missing_as_off notls ssl ssl_insecure ssl_secure tls1.0 use_sudo sudo verbose quiet lanplus secure \
                     ssh inet4_only inet6_only port_as_ip";

const METADATA_DEADLINE: Duration = Duration::from_secs(20);

/// Whether a parameter switches off a flag that is off anyway. It must be left out: many agents take any flag that is
/// given for true.
pub(super) fn is_unset_flag(agent: &Path, name: &str, value: &str) -> bool {
    static KNOWN: Mutex<BTreeMap<PathBuf, BTreeSet<String>>> = Mutex::new(BTreeMap::new());
    if !["0", "false", "no", "off"].contains(&&*value.to_ascii_lowercase()) {
        return false;
    }
    let name = name.replace('-', "_");
    let mut known = KNOWN.lock().unwrap_or_else(PoisonError::into_inner);
    if !known.contains_key(agent) {
        let ran = program::run_as_filter(
            &mut Command::new(agent),
            b"action=metadata\n",
            METADATA_DEADLINE,
        );
        let flags = ran
            .ok()
            .and_then(|(_, xml)| flags_off_by_default(&String::from_utf8_lossy(&xml)));
        known.extend(flags.map(|flags| (agent.to_owned(), flags)));
    }
    known.get(agent).map_or_else(
        || FLAGS.split(' ').any(|flag| flag == name),
        |flags| flags.contains(&name),
    )
}

fn flags_off_by_default(metadata: &str) -> Option<BTreeSet<String>> {
    let options = roxmltree::ParsingOptions {
        allow_dtd: true,
        ..Default::default()
    };
    let document = roxmltree::Document::parse_with_options(metadata, options).ok()?;
    let flag = |content: roxmltree::Node<'_, '_>| {
        let default = content
            .attribute("default")
            .unwrap_or_default()
            .to_ascii_lowercase();
        let is_off = content.attribute("type") == Some("boolean")
            && !["1", "true", "yes", "on"].contains(&&*default);
        Some(
            content
                .parent()?
                .attribute("name")
                .filter(|_| is_off)?
                .replace('-', "_"),
        )
    };
    Some(
        document
            .descendants()
            .filter(|node| node.has_tag_name("content"))
            .filter_map(flag)
            .collect(),
    )
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn only_boolean_parameters_that_default_to_off_are_omitted_when_false() {
        let metadata = r#"<resource-agent><parameters>
            <parameter name="missing_as_off"><content type="boolean"/></parameter>
            <parameter name="lanplus"><content type="boolean" default="0"/></parameter>
            <parameter name="ssh"><content type="boolean" default="1"/></parameter>
            <parameter name="plug"><content type="string"/></parameter>
        </parameters></resource-agent>"#;
        assert_eq!(
            Vec::from_iter(flags_off_by_default(metadata).unwrap()),
            ["lanplus", "missing_as_off"]
        );
        for (name, value, unset) in [
            ("ssl-insecure", "No", true),
            ("ssl_insecure", "1", false),
            ("plug", "0", false),
        ] {
            assert_eq!(
                is_unset_flag(Path::new("/bin/false"), name, value),
                unset,
                "{name}"
            );
        }
    }
}
