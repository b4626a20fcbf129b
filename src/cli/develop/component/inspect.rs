//! `zraft component inspect`: shows a component's imports, exports and resource usage, and a service's description.

use std::path::PathBuf;

use clap::Args;
use serde_json::{Value, json};

use super::{declarations, signatures};
use crate::cli::common::component_file::read_component;
use crate::cli::common::output::{Failure, Output};
use crate::cli::common::units::size;
use crate::machine::Stream;
use crate::settings::Settings;
use crate::wasm::{
    CALL_MEMORY_BYTES, CallUse, Compiled, FirstCalls, Import, ImportSupport, Inspection, Kind, MAX_MEMORIES,
    MAX_TABLES, is_machine, is_optional_export,
};

#[derive(Debug, Args)]
pub(in crate::cli) struct Inspect {
    /// File with a component or a core module, or the name of a bundled component such as `kv`.
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Configuration string for the component.
    #[arg(long, default_value = "")]
    config: String,
}

impl Inspect {
    pub(super) fn run(self, output: Output) -> Result<(), Failure> {
        let bytes = read_component(&self.file)?;
        let budgets = Settings::default().budgets;
        let inspection = Inspection::of(&bytes, self.config.as_bytes(), budgets);
        let inspection = inspection.map_err(|error| Failure::failed(error.to_string()))?;
        let memory_bytes = if inspection.interface.is_some() { CALL_MEMORY_BYTES } else { budgets.memory_bytes };
        output.result(as_text(&inspection, memory_bytes), &as_json(&inspection, memory_bytes));
        match failure(&inspection) {
            None => Ok(()),
            Some(reason) => Err(Failure::failed(format!("a node would refuse {}: {reason}", self.file.display()))),
        }
    }
}

/// The reason why a node would refuse the component, if there is one.
fn failure(inspection: &Inspection) -> Option<String> {
    let refusal = inspection.refusal.as_ref().map(ToString::to_string);
    refusal.or_else(|| inspection.first_calls.as_ref()?.failure.as_ref().map(ToString::to_string))
}

fn kind_name(kind: Option<Kind>) -> &'static str {
    match kind {
        Some(Kind::Component) => "component",
        Some(Kind::CoreModule) => "core module",
        None => "unknown",
    }
}

fn as_text(inspection: &Inspection, memory_budget_bytes: u64) -> String {
    let kind = kind_name(inspection.kind);
    let mut lines = vec![
        format!("kind     {kind}"),
        format!("size     {}", size(inspection.size_bytes)),
        format!("digest   {}", inspection.digest),
    ];
    if let Some(compiled) = &inspection.compiled {
        compiled_as_text(compiled, inspection, &mut lines);
    }
    if let Some(first_calls) = &inspection.first_calls {
        first_calls_as_text(first_calls, memory_budget_bytes, &mut lines);
    }
    if let Some(interface) = &inspection.interface {
        lines.push(match &inspection.rollback_obstacle {
            None => "rollback possible".to_owned(),
            Some(obstacle) => format!("rollback not possible, so calls are slower: {obstacle}"),
        });
        lines.push(format!("service  {}", interface.package));
        lines.extend(signatures::lines(interface).iter().map(|line| format!("  {line}")));
        match &inspection.description {
            Some(description) => lines.extend(declarations::lines(description)),
            None => lines.push("It has no description of its tables and callers.".to_owned()),
        }
    }
    if failure(inspection).is_none() {
        lines.push("It fits the contract, and an instance starts.".to_owned());
    }
    lines.join("\n")
}

fn compiled_as_text(compiled: &Compiled, inspection: &Inspection, lines: &mut Vec<String>) {
    if inspection.kind == Some(Kind::CoreModule) {
        lines.push(format!("wrapped  as a component of {}", size(compiled.size_bytes)));
    }
    lines.push(format!("compiled in {:.2} s", compiled.compile_time.as_secs_f64()));
    lines.push(format!("imports  {}", if compiled.imports.is_empty() { "nothing" } else { "" }).trim_end().to_owned());
    lines.extend(compiled.imports.iter().map(|import| format!("  {:<40} {}", import.name, support_as_text(import))));
    lines.push(format!("exports  {}", if compiled.exports.is_empty() { "nothing" } else { "" }).trim_end().to_owned());
    for export in &compiled.exports {
        let is_service = inspection.interface.is_some();
        let role = match (is_machine(export), &inspection.refusal) {
            (true, None) => "fits the contract",
            (true, Some(_)) => "required by the contract",
            (false, _) if is_service && export.starts_with("zraft:service/") => "called by zraft",
            (false, _) if !is_service && is_optional_export(export) => "called by zraft",
            (false, _) if is_service && !export.starts_with("wasi:") => "can be called",
            (false, _) => "not used",
        };
        lines.push(format!("  {export:<40} {role}"));
    }
    if let Some(parts) = compiled.parts {
        lines.push(format!(
            "memories {} of at most {MAX_MEMORIES}, the largest {}",
            parts.memories,
            size(parts.largest_memory_bytes)
        ));
        lines.push(format!(
            "tables   {} of at most {MAX_TABLES}, the longest with {} elements",
            parts.tables, parts.longest_table
        ));
    }
}

fn support_as_text(import: &Import) -> String {
    match &import.given {
        ImportSupport::All => "supported".to_owned(),
        ImportSupport::Traps => "supported, but a call traps".to_owned(),
        ImportSupport::Not(items) if items.is_empty() => "REFUSED".to_owned(),
        ImportSupport::Not(items) => format!("REFUSED for {}", items.join(", ")),
    }
}

fn first_calls_as_text(first_calls: &FirstCalls, memory_budget_bytes: u64, lines: &mut Vec<String>) {
    if let Some(version) = &first_calls.version {
        lines.push(format!("version  {version}"));
    }
    for Stream { name, readers, .. } in &first_calls.streams {
        lines.push(format!("stream   {name}, read by {readers}"));
    }
    for CallUse { call, fuel, fuel_budget, memory_bytes } in &first_calls.calls {
        lines.push(format!(
            "{call:<8} used {fuel} of {fuel_budget} fuel; {} of {} memory in use",
            size(*memory_bytes),
            size(memory_budget_bytes)
        ));
    }
    // A service keeps its state in the host.
    if first_calls.failure.is_none() && first_calls.version.is_some() {
        lines.push(format!("snapshot {} of the empty state", size(first_calls.snapshot_bytes)));
    }
}

fn as_json(inspection: &Inspection, memory_budget_bytes: u64) -> Value {
    json!({
        "kind": inspection.kind.map(|kind| kind_name(Some(kind))),
        "size_bytes": inspection.size_bytes,
        "digest": inspection.digest.to_string(),
        "component": inspection.compiled.as_ref().map(compiled_as_json),
        "interface": inspection.interface.as_deref(),
        "description": inspection.description.as_deref(),
        "streams": streams_as_json(inspection),
        "rollback_obstacle": inspection.rollback_obstacle,
        "first_calls": inspection.first_calls.as_ref().map(|calls| first_calls_as_json(calls, memory_budget_bytes)),
        "refused": failure(inspection),
    })
}

/// The streams of either kind of component, including those of tables.
fn streams_as_json(inspection: &Inspection) -> Value {
    let of_service =
        inspection.description.iter().flat_map(|it| it.readers()).map(|(name, readers)| (&**name, readers));
    let of_backend = inspection.first_calls.iter().flat_map(|it| &it.streams).map(|it| (&*it.name, &it.readers));
    of_service.chain(of_backend).map(|(name, readers)| json!({ "name": name, "readers": readers })).collect()
}

fn compiled_as_json(compiled: &Compiled) -> Value {
    let import = |import: &Import| {
        let (given, missing) = match &import.given {
            ImportSupport::All => ("all", &[][..]),
            ImportSupport::Traps => ("traps", &[][..]),
            ImportSupport::Not(items) => ("refused", &items[..]),
        };
        json!({ "name": import.name, "given": given, "missing": missing, "one_command_a_call": import.varies_by_entry })
    };
    let parts = compiled.parts.map(|parts| {
        json!({
            "memories": parts.memories,
            "max_memories": MAX_MEMORIES,
            "largest_memory_bytes": parts.largest_memory_bytes,
            "tables": parts.tables,
            "max_tables": MAX_TABLES,
            "longest_table": parts.longest_table,
        })
    });
    json!({
        "size_bytes": compiled.size_bytes,
        "compile_ms": u64::try_from(compiled.compile_time.as_millis()).unwrap_or(u64::MAX),
        "imports": compiled.imports.iter().map(import).collect::<Vec<_>>(),
        "exports": compiled.exports,
        "parts": parts,
    })
}

fn first_calls_as_json(first_calls: &FirstCalls, memory_budget_bytes: u64) -> Value {
    let call = |used: &CallUse| {
        json!({
            "call": used.call,
            "fuel": used.fuel,
            "fuel_budget": used.fuel_budget,
            "memory_bytes": used.memory_bytes,
        })
    };
    json!({
        "version": first_calls.version,
        "calls": first_calls.calls.iter().map(call).collect::<Vec<_>>(),
        "memory_budget_bytes": memory_budget_bytes,
        "snapshot_bytes": first_calls.snapshot_bytes,
    })
}
