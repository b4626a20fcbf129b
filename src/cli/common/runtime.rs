//! The async runtime on which a command runs.

use std::pin::{Pin, pin};

use crate::cli::common::output::Failure;
use crate::transport::Endpoint;

/// Creates a runtime for one command.
pub(in crate::cli) fn runtime() -> Result<tokio::runtime::Runtime, Failure> {
    let built = tokio::runtime::Builder::new_current_thread().enable_all().build();
    built.map_err(|error| Failure::failed(format!("the system refused a runtime: {error}")))
}

/// Runs a command, and then closes its connections properly. Nodes would otherwise keep them until their idle timeout.
pub(in crate::cli) fn block_on<T>(command: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    let command: Pin<&mut dyn Future<Output = _>> = pin!(command);
    let mut result = None;
    run_to_end(pin!(async { result = Some(command.await) }))?;
    result.expect("the command has ended")
}

/// This is not generic, because tokio would compile its scheduler for each command, with several copies of the command.
fn run_to_end(command: Pin<&mut dyn Future<Output = ()>>) -> Result<(), Failure> {
    let runtime = runtime()?;
    runtime.block_on(command);
    runtime.block_on(Endpoint::close_all_clients());
    Ok(())
}
