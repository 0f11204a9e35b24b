//! Lists things of all homes, although no single node may read them all.
//!
//! A node names the homes that it leaves out. Each of them is asked for a page of its own, which
//! the node redirects. The pages are joined, and so are their cursors.

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

use nethical_protocol::api::{AgentList, ApprovalList, HoldList, RemoteHome};

use crate::output::{Exit, remark, stop};

/// Beginning of a cursor that joins those of several homes.
const JOINED: &str = "homes:";

/// Cursors by the name of a home. The empty name stands for all that the node itself reads. `None`
/// asks for a first page.
type Cursors = BTreeMap<String, Option<String>>;

/// A page of a list that may leave homes out.
pub trait Page: Default {
    /// The partitions that are missing, the homes that are left out, and the next cursor.
    fn parts(&mut self) -> (&mut Vec<u32>, &mut Vec<RemoteHome>, &mut Option<String>);
    /// Adds the rows of another page.
    fn append(&mut self, other: Self);
}

macro_rules! pages {
    ($($list:ty: $rows:ident),+) => {$(
        impl Page for $list {
            fn parts(&mut self) -> (&mut Vec<u32>, &mut Vec<RemoteHome>, &mut Option<String>) {
                (&mut self.missing_partitions, &mut self.remote_homes, &mut self.cursor)
            }

            fn append(&mut self, other: Self) {
                self.$rows.extend(other.$rows);
            }
        }
    )+};
}

pages!(AgentList: agents, ApprovalList: approvals, HoldList: holds);

/// Fetches the page after a cursor, of all homes. `ask` gets a home and its cursor. The partitions
/// of a home that does not answer the first page are missing in it.
pub async fn page_of_all<P: Page, F: Future<Output = anyhow::Result<P>>>(
    cursor: Option<String>,
    ask: impl Fn(Option<String>, Option<String>) -> F,
) -> anyhow::Result<P> {
    let is_first = cursor.is_none();
    let mut all = P::default();
    let mut next = Cursors::new();
    let mut remote = Vec::new();
    for (home, cursor) in split(cursor)? {
        let page = ask(Some(home.clone()).filter(|home| !home.is_empty()), cursor).await?;
        remote.extend(join(&mut all, &mut next, home, page));
    }
    // Later pages have these homes in their cursor for as long as they have more.
    for RemoteHome { home, partitions, .. } in remote.into_iter().filter(|_| is_first) {
        match answer_of(&home, ask(Some(home.clone()), None).await) {
            Some(page) => drop(join(&mut all, &mut next, home, page)),
            None => all.parts().0.extend(partitions),
        }
    }
    *all.parts().2 = match next.keys().any(|home| !home.is_empty()) {
        true => Some(format!("{JOINED}{}", URL_SAFE_NO_PAD.encode(serde_json::to_vec(&next)?))),
        false => next.into_values().next().flatten(),
    };
    Ok(all)
}

/// Returns the answer of a home, or says why there is none. The other homes are still worth
/// showing.
pub fn answer_of<T>(home: &str, answer: anyhow::Result<T>) -> Option<T> {
    answer.inspect_err(|error| remark(&format!("home {home} is missing: {error:#}"))).ok()
}

/// Adds a page to `all`, and its cursor to `next`. Returns the homes that it leaves out.
fn join<P: Page>(all: &mut P, next: &mut Cursors, home: String, mut page: P) -> Vec<RemoteHome> {
    let (missing, remote_homes, cursor) = page.parts();
    let remote_homes = std::mem::take(remote_homes);
    let is_silent = |group: &&u32| !remote_homes.iter().any(|home| home.partitions.contains(group));
    all.parts().0.extend(missing.iter().filter(is_silent));
    if cursor.is_some() {
        next.insert(home, cursor.take());
    }
    all.append(page);
    remote_homes
}

fn split(cursor: Option<String>) -> anyhow::Result<Cursors> {
    let Some(joined) = cursor.as_deref().and_then(|cursor| cursor.strip_prefix(JOINED)) else {
        return Ok(Cursors::from([(String::new(), cursor)]));
    };
    let cursors = URL_SAFE_NO_PAD.decode(joined).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok());
    cursors.ok_or_else(|| stop(Exit::Usage, "invalid cursor: give the cursor of the previous page unchanged"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A node outside of `eu`, which has two pages, and of `jp`, which does not answer.
    async fn ask(home: Option<String>, cursor: Option<String>) -> anyhow::Result<AgentList> {
        let remote = |home: &str, group| RemoteHome { home: home.into(), partitions: vec![group], endpoints: vec![] };
        let empty = AgentList::default();
        let remote_homes = vec![remote("eu", 3), remote("jp", 4)];
        match (home.as_deref(), cursor.as_deref()) {
            (None, None) => Ok(AgentList { missing_partitions: vec![2, 3, 4], remote_homes, ..empty }),
            (Some("eu"), None) => Ok(AgentList { cursor: Some("second".into()), ..empty }),
            (Some("eu"), Some("second")) => Ok(empty),
            _ => anyhow::bail!("no answer"),
        }
    }

    #[tokio::test]
    async fn each_home_is_paged_by_its_own_cursor_and_one_that_fails_is_missing() {
        let first = page_of_all(None, ask).await.expect("a page");
        assert_eq!((first.missing_partitions, first.cursor.is_some()), (vec![2, 4], true));
        assert_eq!(page_of_all(first.cursor, ask).await.expect("a page"), AgentList::default());
        assert!(page_of_all(Some(format!("{JOINED}?")), ask).await.is_err());
    }
}
