//! Keeps the settings that a user has for the host's programs out of a component, and gives its C sources a compiler.

use std::path::{Path, PathBuf};
use std::process::Command;

use toml::{Table, Value};

use crate::tools::project::build::c::CLANG_TARGET;

/// Reads a variable of the environment.
type Variables<'a> = &'a dyn Fn(&str) -> Option<String>;

/// What separates the flags in `CARGO_ENCODED_RUSTFLAGS`.
const SEPARATOR: &str = "\x1f";

const WASM_CPUS: [&str; 4] = ["mvp", "generic", "lime1", "bleeding-edge"];

/// Parts of the flags that only the host's linkers and CPUs know.
const HOST_ONLY: [&str; 9] = ["-fuse-ld", "--ld-path", "-Wl,", "=-B", "crt-static", "+avx", "+sse", "+neon", "+aes"];

/// The beginnings of the flags for C that only the host's CPUs know.
const HOST_C_FLAGS: [&str; 5] = ["-march=", "-mtune=", "-mcpu=", "-mavx", "-msse"];

pub(super) fn keep_out(cargo: &mut Command, dir: &Path, target: &str, clang: Option<&Path>, variables: Variables<'_>) {
    let configs = read_configs(dir, variables);
    filter_rustflags(cargo, &configs, target, variables);

    // The crate `cc` adds these to the flags of every target.
    let c_flags = words(&variables("CFLAGS").unwrap_or_default());
    let (for_host, kept): (Vec<_>, Vec<_>) =
        c_flags.into_iter().partition(|flag| HOST_C_FLAGS.iter().any(|it| flag.starts_with(it)));
    if !for_host.is_empty() {
        cargo.env("CFLAGS", kept.join(" "));
    }

    let suffix = target.replace('-', "_");
    let is_set = |name: &String| variables(name).is_some() || configs.iter().any(|it| at(it, &["env", name]).is_some());
    let is_chosen = [format!("CC_{suffix}"), format!("CC_{target}"), "TARGET_CC".to_owned()].iter().any(is_set)
        || variables("CC").is_some_and(|compiler| compiler.contains("wasi"))
        || kept.iter().any(|flag| flag.starts_with("--sysroot"));
    if let Some(clang) = clang.filter(|_| !is_chosen) {
        cargo.env(format!("CC_{suffix}"), clang);
        let flags = format!("CFLAGS_{suffix}");
        if !is_set(&flags) {
            cargo.env(flags, CLANG_TARGET);
        }
    }
}

/// Cargo takes the first of these sources: its variables, the flags of the target, and `build.rustflags`.
fn filter_rustflags(cargo: &mut Command, configs: &[Table], target: &str, variables: Variables<'_>) {
    let encoded = variables("CARGO_ENCODED_RUSTFLAGS").map(|it| it.split(SEPARATOR).map(str::to_owned).collect());
    if let Some(flags) = encoded.or_else(|| variables("RUSTFLAGS").as_deref().map(words)) {
        if let Some(flags) = without_host_flags(&flags) {
            cargo.env("CARGO_ENCODED_RUSTFLAGS", flags.join(SEPARATOR));
        }
        return;
    }

    let mut targets = configs.iter().filter_map(|config| config.get("target")?.as_table()).flatten();
    let is_ours =
        |name: &str| name == target || name.starts_with("cfg(") && name.contains("wasm") && !name.contains("not(");
    let has_own_flags = targets.any(|(name, settings)| is_ours(name) && settings.get("rustflags").is_some());
    let mut flags: Vec<_> =
        configs.iter().filter_map(|it| at(it, &["build", "rustflags"])).flat_map(flags_in).collect();
    flags.extend(variables("CARGO_BUILD_RUSTFLAGS").iter().flat_map(|it| words(it)));
    if let Some(mut flags) = without_host_flags(&flags).filter(|_| !has_own_flags) {
        // Cargo ignores an empty list.
        flags.push("--cfg=zraft".to_owned());
        cargo.arg(format!("--config=target.{target}.rustflags={}", Value::from(flags)));
    }
}

/// Returns `None` if none of the flags is only for the host.
fn without_host_flags(flags: &[String]) -> Option<Vec<String>> {
    let (mut flags, mut kept, mut has_dropped) = (flags.iter(), Vec::new(), false);
    while let Some(flag) = flags.next() {
        let flag = match flag.as_str() {
            "-C" | "--codegen" => format!("-C{}", flags.next().map_or("", String::as_str)),
            _ => flag.clone(),
        };
        let is_for_host = flag.strip_prefix("-C").is_some_and(|option| match option.split_once('=') {
            Some(("linker", _)) => true,
            Some(("target-cpu", cpu)) => !WASM_CPUS.contains(&cpu),
            _ => HOST_ONLY.iter().any(|part| option.contains(part)),
        });
        has_dropped |= is_for_host;
        kept.extend((!is_for_host).then_some(flag));
    }
    has_dropped.then_some(kept)
}

/// Cargo's configuration for a directory, the most general file first. Cargo itself reports one that is invalid.
fn read_configs(dir: &Path, variables: Variables<'_>) -> Vec<Table> {
    let dir = dir.canonicalize().unwrap_or_default();
    let mut dirs: Vec<_> = dir.ancestors().map(|dir| dir.join(".cargo")).collect();
    let home =
        variables("CARGO_HOME").map(PathBuf::from).or_else(|| Some(Path::new(&variables("HOME")?).join(".cargo")));
    dirs.extend(home.filter(|home| !dirs.contains(home)));

    let read =
        |dir: &PathBuf| ["config", "config.toml"].iter().find_map(|name| std::fs::read_to_string(dir.join(name)).ok());
    dirs.iter().rev().filter_map(|dir| read(dir)?.parse().ok()).collect()
}

fn at<'a>(config: &'a Table, path: &[&str]) -> Option<&'a Value> {
    let (first, rest) = path.split_first()?;
    rest.iter().try_fold(config.get(*first)?, |value, key| value.get(key))
}

fn flags_in(value: &Value) -> Vec<String> {
    match value {
        Value::Array(flags) => flags.iter().filter_map(Value::as_str).map(str::to_owned).collect(),
        other => other.as_str().map(words).unwrap_or_default(),
    }
}

fn words(text: &str) -> Vec<String> {
    text.split_whitespace().map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns cargo's arguments, and then its variables.
    fn cargo_with(config: &str, variables: &[(&str, &str)]) -> String {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join(".cargo")).unwrap();
        std::fs::write(dir.path().join(".cargo/config.toml"), config).unwrap();
        let variable =
            |name: &str| variables.iter().find(|(own, _)| *own == name).map(|(_, value)| (*value).to_owned());
        let clang = variable("clang").map(PathBuf::from);

        let mut cargo = Command::new("cargo");
        keep_out(&mut cargo, dir.path(), "wasm32-wasip2", clang.as_deref(), &variable);
        let set =
            cargo.get_envs().map(|(name, value)| format!("{}={}", name.display(), value.unwrap_or_default().display()));
        cargo.get_args().map(|it| it.display().to_string()).chain(set).collect::<Vec<_>>().join(";")
    }

    #[test]
    fn only_the_flags_for_the_host_are_left_out() {
        let config = "build.rustflags = ['-C', 'link-arg=-fuse-ld=lld', '--cfg', 'mine', '-Ctarget-cpu=native']\n";
        assert_eq!(
            cargo_with(config, &[]),
            r#"--config=target.wasm32-wasip2.rustflags=["--cfg", "mine", "--cfg=zraft"]"#
        );
        assert_eq!(cargo_with(&format!("{config}target.wasm32-wasip2.rustflags = ['-g']"), &[]), "");
        assert_eq!(cargo_with("build.rustflags = '-C link-arg=-zstack-size=65536 -Ctarget-feature=+simd128'", &[]), "");
        assert_eq!(cargo_with(config, &[("RUSTFLAGS", "-C linker=clang -g")]), "CARGO_ENCODED_RUSTFLAGS=-g");
    }

    #[test]
    fn c_gets_a_compiler_unless_the_user_has_chosen_one() {
        let expected = "CC_wasm32_wasip2=/clang;CFLAGS=-DMINE;CFLAGS_wasm32_wasip2=--target=wasm32-wasi";
        assert_eq!(cargo_with("", &[("clang", "/clang"), ("CFLAGS", "-march=native -DMINE")]), expected);
        for chosen in [("CC_wasm32_wasip2", "mine"), ("CC", "/wasi-sdk/bin/clang"), ("CFLAGS", "--sysroot=/mine")] {
            assert_eq!(cargo_with("", &[("clang", "/clang"), chosen]), "");
        }
        assert_eq!(cargo_with("env.CC_wasm32_wasip2 = 'mine'", &[("clang", "/clang")]), "");
    }
}
