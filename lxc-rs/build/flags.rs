//! Selects the compiler flags that also apply to the helper program.

/// Options that need a runtime which only the final program links, or that conflict with the
/// helper being one small file.
const EXCLUDED: &[&str] = &[
    "-Cembed-bitcode",
    "-Cinstrument-coverage",
    "-Clinker-plugin-lto",
    "-Cllvm-args=-sanitizer",
    "-Clto",
    "-Cpasses=sancov",
    "-Cprefer-dynamic",
    "-Cprofile-",
    "-Zsanitizer",
];

/// The flags in `encoded`, which has the format of `CARGO_ENCODED_RUSTFLAGS`.
pub(crate) fn for_helper(encoded: &str) -> Vec<String> {
    let mut words = encoded.split('\x1f').filter(|word| !word.is_empty());
    let mut flags = Vec::new();
    while let Some(word) = words.next() {
        let flag = match word {
            "-C" | "--codegen" => format!("-C{}", words.next().unwrap_or_default()),
            "-Z" => format!("-Z{}", words.next().unwrap_or_default()),
            _ => word.replacen("--codegen=", "-C", 1),
        };
        let name = flag.replace('_', "-");
        if !EXCLUDED.iter().any(|excluded| name.starts_with(excluded)) {
            // A static program cannot load liblxc.
            flags.push(flag.replace("+crt-static", "-crt-static"));
        }
    }
    flags
}
