//! Fills `limits.template` with the numbers in the code.
//!
//! A placeholder is `{UNIT MODULE NAME}`. UNIT is `count`, `bytes`, `ms`, `s` or `days`. MODULE is a path below `src` that
//! contains exactly one constant NAME, or `default` for the default value of a setting.

use super::constants::Constants;
use crate::client::SessionOptions;
use crate::server::node::Tuning;
use crate::settings::ClusterSettings;

const TEMPLATE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/src/cli/tests/limits.template");

pub(super) fn render() -> String {
    let constants = Constants::load();
    let template = std::fs::read_to_string(TEMPLATE).unwrap();
    let mut parts = template.split('{');
    let mut page = parts.next().unwrap().to_owned();
    for part in parts {
        let (placeholder, text) = part.split_once('}').unwrap();
        let [unit, module, name] = placeholder.split(' ').collect::<Vec<_>>()[..] else {
            panic!("{{{placeholder}}} is not a placeholder");
        };
        let value = if module == "default" { default(name) } else { constants.value(module, name) };
        page.push_str(&format_value(value, unit));
        page.push_str(text);
    }
    page
}

fn default(name: &str) -> u64 {
    let tuning = Tuning::default();
    match name {
        "max_connections" => tuning.max_connections as u64,
        "max_connections_per_client" => tuning.max_connections_per_client as u64,
        "http_max_connections" => tuning.http_max_connections as u64,
        "compile_memory_bytes" => tuning.compile_memory_bytes,
        "compile_deadline_ms" => tuning.compile_deadline_ms,
        "request_timeout" => SessionOptions::default().request_timeout.as_millis() as u64,
        _ => {
            let setting = ClusterSettings::default().list().into_iter().find(|setting| setting.name() == name);
            setting.unwrap_or_else(|| panic!("there is no setting {name}")).value().parse().unwrap()
        }
    }
}

/// Formats a value in the largest unit that is exact.
fn format_value(value: u64, unit: &str) -> String {
    let units: &[(u64, &str)] = match unit {
        "count" => return with_commas(value),
        "s" => return format_value(value * 1_000, "ms"),
        "days" => &[(86_400_000, "days")],
        "ms" => &[(3_600_000, "h"), (60_000, "min"), (1_000, "s"), (1, "ms")],
        "bytes" => &[(1 << 40, "TiB"), (1 << 30, "GiB"), (1 << 20, "MiB"), (1 << 10, "KiB"), (1, "bytes")],
        _ => panic!("there is no unit {unit}"),
    };
    let (size, name) = units.iter().find(|(size, _)| value.is_multiple_of(*size)).unwrap();
    format!("{} {name}", with_commas(value / size))
}

fn with_commas(number: u64) -> String {
    if number < 1_000 { number.to_string() } else { format!("{},{:03}", with_commas(number / 1_000), number % 1_000) }
}

#[test]
fn the_page_has_every_setting_of_a_cluster() {
    let page = render();
    for setting in ClusterSettings::default().list() {
        assert!(page.contains(&format!("| `{}` |", setting.name())), "{setting}");
    }
}
