//! Transfers between accounts, done in three ways: with WATCH (like redis-py's `transaction`), with
//! a plain MULTI, and with a script that rejects overdrafts. The log checker verifies each reply to
//! EXEC, including whether an abort was allowed. This workload checks only that the total is
//! conserved: all accounts start at zero, so they must always sum to zero.

use super::WorkloadClient;
use crate::history::Request;
use crate::history::value::{Value, argv};
use crate::model::scripts;
use crate::plan::InjectedBug;

pub(super) async fn transfer(client: &mut WorkloadClient) {
    let (from, to) = (client.key("account"), client.key("account"));
    let amount = client.rng.between(1, 9);
    if client.rng.chance(15) {
        check_total(client).await;
        return;
    }
    if client.rng.chance(5) {
        // A low instruction limit keeps the runaway script cheap. The other scripts stay below
        // it.
        let budget = argv([b"CONFIG", b"SET", b"script-instructions-max", b"1000000"]);
        let (body, by) = (scripts::RUNAWAY.as_bytes(), amount.to_string());
        let runaway = Request::command([b"EVAL", body, b"1", &from, by.as_bytes()]);
        let body = scripts::TRANSFER.as_bytes();
        let next = Request::command([b"EVAL", body, b"2", &from, &to, by.as_bytes()]);
        // Shards start with that limit, because they change no setting in a transaction.
        let budget = (!client.is_sharded()).then(|| Request::Transaction(vec![budget]));
        client.send(budget.into_iter().chain([runaway, next]).collect()).await;
        return;
    }
    if client.rng.chance(25) {
        let by = amount.to_string();
        let body = scripts::TRANSFER.as_bytes();
        client.call(Request::command([b"EVAL", body, b"2", &from, &to, by.as_bytes()])).await;
        return;
    }
    if client.rng.chance(50) {
        let (add, take) = (amount.to_string(), format!("-{amount}"));
        let calls = vec![
            argv([b"INCRBY", &from, take.as_bytes()]),
            argv([b"INCRBY", &to, add.as_bytes()]),
            argv([b"MGET", &from, &to]),
        ];
        client.send(vec![Request::Transaction(calls)]).await;
        return;
    }
    if from == to {
        return; // two SETs of the same key would create money
    }
    let watch = client.call(Request::command([b"WATCH", &from, &to])).await;
    let watched_on = client.connection.connection();
    let read = client.call(Request::command([b"MGET", &from, &to])).await;
    let (Some(_), Some(Value::Array(values))) = (watch.reply(), read.reply()) else {
        return;
    };
    client.leave_abandoned_node();
    if watched_on.is_none() || client.connection.connection() != watched_on {
        return; // the WATCH was lost with the connection
    }
    let new = |at: usize, by: i64| {
        let old = match values.get(at) {
            Some(Value::Bulk(text)) => String::from_utf8_lossy(text).parse().unwrap_or(0),
            _ => 0,
        };
        (old + by).to_string()
    };
    let (left, right) = (new(0, -(amount as i64)), new(1, amount as i64));
    let calls = vec![argv([b"SET", &from, left.as_bytes()]), argv([b"SET", &to, right.as_bytes()])];
    if client.is_injected(InjectedBug::NonAtomicTransfer) {
        for call in calls {
            client.call(Request::Command(call)).await;
        }
        return;
    }
    let outcome = client.connection.call_without_redirect(Request::Transaction(calls)).await;
    client.record_outcome(&outcome);
    client.back_off(&outcome).await;
}

async fn check_total(client: &mut WorkloadClient) {
    let all = Request::command([b"MGET", b"account:0", b"account:1", b"account:2"]);
    let outcome = client.call(all).await;
    if let Some(Value::Array(values)) = outcome.reply()
        && sum(values) != Some(0)
    {
        client.violated(
            "total-balance",
            format!("{}: the account balances do not sum to zero: {values:?}", client.name),
        );
    }
}

/// Returns the sum of the balances, or `None` if one is not a number.
fn sum(values: &[Value]) -> Option<i64> {
    let balance = |value: &Value| match value {
        Value::Nil => Some(0),
        Value::Bulk(text) => std::str::from_utf8(text).ok()?.parse().ok(),
        _ => None,
    };
    values.iter().map(balance).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_account_is_zero_and_non_number_has_no_sum() {
        let bulk = |text: &str| Value::Bulk(text.into());
        assert_eq!(sum(&[bulk("5"), Value::Nil, bulk("-5")]), Some(0));
        assert_eq!(sum(&[bulk("5"), bulk("-4")]), Some(1));
        assert_eq!(sum(&[bulk("x"), Value::Nil]), None);
    }
}
