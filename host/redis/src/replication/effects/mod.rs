//! Records the form in which a command reaches replicas, for programs that call handlers themselves. The
//! rules are in [`nokv_redis_executor::replication::effects`].

use crate::commands::Call;
use crate::fail::Answer;
use crate::resp::reply::Reply;

/// Runs a command and records its replication form.
///
/// # Errors
/// The command's error.
pub fn run(call: &mut Call<'_>) -> Answer<Reply> {
    let Call { args, in_exec, ready, .. } = *call;
    let spec = call.state.table.catalog().resolve(args)?;
    call.with_executor(|executor| executor.command(spec, args, in_exec, ready))
}

#[cfg(test)]
mod tests;
