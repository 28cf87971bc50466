//! Implements the mutant `TransactionReadInParts`. Each key stays linearizable under it, so only a checker of
//! whole transactions (N1) can detect it.

use dkc_kv::{Operations, Reply, Value};

use crate::{RouteError, Router, single_outcome};

/// Sends the commands of a read-only transaction one after another, so that writes can come between them.
pub(crate) async fn execute(router: &Router, transaction: &Operations) -> Result<Reply, RouteError> {
    let mut answers = Vec::new();
    for operation in &transaction.all {
        let command = Operations::one(transaction.key.namespace.clone(), operation.clone()).into_command();
        match single_outcome(router.execute_all(vec![command.into()]).await)? {
            Reply::Value(answer) => answers.push(answer),
            other => return Ok(other),
        }
    }
    Ok(Reply::Value(Value::Array(answers)))
}
