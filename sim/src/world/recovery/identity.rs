//! `identity`: a group outside the deployment changes neither its users, nor its settings, nor the
//! addresses to which it sends clients. The checker only asks what any client can ask.

use crate::base::Violation;
use crate::history::value::{Value, argv};
use crate::workload::operator::query;
use crate::workload::replacement::{OUTSIDE_SETTING, OUTSIDE_USER};

/// Checks one node of the deployment. `outsiders` has the hosts that it must not name.
pub(super) async fn check(node: u64, outsiders: &[u64]) -> Option<Violation> {
    let has = async |command, text: &[u8]| {
        query(node, &command).await.is_some_and(|reply| contains(&reply, text))
    };
    let (setting, value) = (OUTSIDE_SETTING.0.as_bytes(), OUTSIDE_SETTING.1.as_bytes());
    let text = if has(argv([b"ACL", b"USERS"]), OUTSIDE_USER).await {
        "has a user that was created outside the deployment".to_owned()
    } else if has(argv([b"CONFIG", b"GET", setting]), value).await {
        "has a setting from the flags of a copy".to_owned()
    } else {
        let slots = query(node, &argv([b"CLUSTER", b"SLOTS"])).await?;
        let host = outsiders.iter().find(|id| contains(&slots, format!("n{id}").as_bytes()))?;
        format!("sends clients to n{host}, which is outside the deployment")
    };
    Some(Violation::new("identity", format!("n{node} {text}")))
}

fn contains(reply: &Value, text: &[u8]) -> bool {
    reply.bytes() == text || reply.elements().iter().any(|it| contains(it, text))
}
