//! Manages the keys with which this node signs and vouches, and rotates them while the node runs
//! (ARCHITECTURE 10).
//!
//! The log records which keys are current ([`crate::zone::signing_keys`]). This task implements it
//! in small steps. It may stop after any step; the next leader of the control group continues from
//! the replicated state. A new seed is used only after most nodes that sign and a replica of every
//! audit log hold it durably. A node without a current seed signs nothing until a peer sends the
//! seed. A node without recent contact to the control group signs nothing new. Decisions never wait
//! for this.
//!
//! Every replica of an audit log signs checkpoints of it. Seeds therefore go to the nodes on which
//! the control group or a partition is placed, and to nobody else: a certificate of the cluster's
//! authority alone makes no member.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;

use nethical_audit::keys::seeds::{OwnSeed, ZoneSeed};
use nethical_protocol::control::ControlAck;
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::{GroupId, NodeId};
use nethical_protocol::ring::RingNode;
use nethical_protocol::{probe, sometimes};
use nethical_trail::checkpoint::Public;
use nethical_world;
use nethical_world::timeout;

use crate::control::change;
use crate::groups::ask::Question;
use crate::groups::{Core, Plain, confirmed_leader, control_here, control_leader};
use crate::message::{ChangeRulesV1, RulesChangedV1, SeedsAnswerV1, SeedsAskV1, TurnKeyV1};
use crate::node::signing_seeds::public_of;
use crate::records::sign::{check_heard, in_force, own_public};
use crate::zone::signing_keys::{Signing, SigningAskV1, ZoneKey};
use crate::zone::{AskV1, ControlMachine};

/// Interval between checks if nothing changes.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Interval between checks while something is awaited.
const LOOK_AGAIN: Duration = Duration::from_millis(250);
/// Time limit for another node.
const PATIENCE: Duration = Duration::from_secs(2);

/// Result of a check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Look {
    /// Nothing needs to be done.
    Rest,
    /// Something was done or is awaited.
    Again,
}

/// Provides this node with seeds and destroys retired ones. While the node leads the control group,
/// also rotates keys. Runs until the node stops.
pub async fn tend(core: Arc<Core>) {
    let clock = core.shared.world.clock.clone();
    let (mut changed, mut signed_by) = (core.shared.revision(), in_force(&core));
    loop {
        let look = look(&core).await;
        if let Err(problem) = &look {
            tracing::debug!(%problem, "signing keys are looked after later");
        }
        let by = in_force(&core);
        if by != signed_by {
            // Data signed with other keys must be collected again.
            core.gathered.clear();
            core.witnessed.clear();
            signed_by = by;
        }
        match look {
            Ok(Look::Rest) => {
                let _ = timeout(&*clock, LOOK_EVERY, changed.changed()).await;
            }
            _ => clock.sleep(LOOK_AGAIN).await,
        }
    }
}

async fn look(core: &Arc<Core>) -> Result<Look, Problem> {
    let view = core.shared.view();
    let signing = view.signing();
    let supplied = supply(core, signing).await;
    // A node that cannot get a seed must still destroy old ones and act as leader.
    core.shared.seeds.publish(&signing.generations()).await.map_err(broken)?;
    destroy(core, signing).await?;
    let led = lead(core).await?;
    Ok(if supplied? == Look::Again || led == Look::Again { Look::Again } else { Look::Rest })
}

/// A node's part in signing. Each one may ask for more than the one before.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Part {
    /// No member of the cluster, whatever its certificate says.
    Stranger,
    /// A member without a replica of any audit log. It signs nothing.
    Member,
    /// Keeps a replica of an audit log, and signs checkpoints of it.
    Signer,
    /// Keeps a replica of the control group, and may lead it.
    Control,
}

impl Part {
    /// A node's part, from the members and from the nodes on which each audit log is placed.
    fn of(node: NodeId, members: &[RingNode], logs: impl Iterator<Item = (GroupId, Vec<NodeId>)>) -> Self {
        if !members.iter().any(|member| member.node == node) {
            return Self::Stranger;
        }
        let part = |(group, placed): (GroupId, Vec<NodeId>)| match placed.contains(&node) {
            true if group == GroupId::CONTROL => Self::Control,
            true => Self::Signer,
            false => Self::Member,
        };
        logs.map(part).max().unwrap_or(Self::Member)
    }

    /// The least part that a node needs to ask this. Only signers get seeds. Only the control
    /// group's leader gives out new ones and asks for retired ones. The rest has no secrets, and
    /// administrators may use any member's door for it.
    fn needed(ask: &SeedsAskV1) -> Self {
        match ask {
            SeedsAskV1::Get { .. } => Self::Signer,
            SeedsAskV1::Put { .. } | SeedsAskV1::Held { .. } => Self::Control,
            SeedsAskV1::Awaited | SeedsAskV1::TurnOwn { .. } => Self::Member,
        }
    }
}

fn part_of(core: &Core, node: NodeId) -> Part {
    let logs = core.groups().filter(|group| core.has_audit(*group)).map(|group| (group, core.holders(group)));
    Part::of(node, &core.shared.topology.now().ring(), logs)
}

/// All other nodes that sign.
fn signing_peers(core: &Core) -> Vec<NodeId> {
    core.peers().into_iter().filter(|node| part_of(core, *node) >= Part::Signer).collect()
}

/// Fetches missing current seeds from other nodes.
async fn supply(core: &Core, signing: &Signing) -> Result<Look, Problem> {
    if part_of(core, core.shared.options.node) < Part::Signer {
        return Ok(Look::Rest);
    }
    let in_force = signing.keys().iter().map(|key| key.generation).filter(|generation| generation.is_in_force());
    let lacking: Vec<_> = in_force.filter(|known| core.shared.seeds.zone(&known.public).is_none()).collect();
    for generation in &lacking {
        fetch(core, generation.number, generation.public).await?;
    }
    Ok(if lacking.is_empty() { Look::Rest } else { Look::Again })
}

async fn fetch(core: &Core, number: u32, public: Public) -> Result<(), Problem> {
    for node in signing_peers(core) {
        let answer = call(core, node, &SeedsAskV1::Get { public }).await;
        if let Some(SeedsAnswerV1::Seed { generation, term, seed }) = answer
            && public_of(&seed) == public
        {
            sometimes!(true, "a node fetched a signing seed that it lacked");
            return core.shared.seeds.put(ZoneSeed { generation, term, seed }).await.map_err(broken);
        }
    }
    let detail = format!("no node that can be reached holds generation {number} of the zone's signing key");
    tracing::warn!(
        generation = number,
        "this node signs nothing: no node that can be reached holds the zone's signing key"
    );
    Err(Problem::new(Code::NotReady, detail))
}

/// Destroys retired seeds, and unused ones whose generation got a different seed.
async fn destroy(core: &Core, signing: &Signing) -> Result<(), Problem> {
    if probe::planted("signing-seed-kept") {
        return Ok(());
    }
    let zone_goes = |number: u32, public: &Public| {
        let key = signing.keys().iter().find(|key| key.generation.number == number);
        key.is_some_and(|key| key.generation.public != *public || !key.generation.is_in_force())
    };
    let own = signing.cosigners().get(&core.shared.options.node.0);
    let own_goes = |number: u32, public: &Public| {
        own.is_some_and(|keys| {
            number as usize <= keys.len() && keys.last().is_some_and(|newest| newest.public != *public)
        })
    };
    if core.shared.seeds.destroy(zone_goes, own_goes).await.map_err(broken)? {
        sometimes!(true, "a signing seed was destroyed");
        tracing::info!("a signing seed was destroyed");
        nethical_world::pass(&*core.shared.world.clock, "seeds.destroyed").await;
    }
    Ok(())
}

/// Work of the control group's leader. Does nothing on other nodes.
async fn lead(core: &Arc<Core>) -> Result<Look, Problem> {
    let here = control_here(core).filter(|control| control.group.leadership().borrow().here);
    let is_idle = |signing: &Signing| {
        signing.asked().is_none() && signing.overlapping().is_none() && signing.retiring().next().is_none()
    };
    let Some(here) = here.filter(|control| !is_idle(&Signing::of(control.machine.lock().state.events()))) else {
        core.signing_awaits.lock().clear();
        return Ok(Look::Rest);
    };
    drop(here);
    let lost = |_| Problem::new(Code::NoQuorum, "no quorum confirms this control leader");
    let control = confirmed_leader(core).await.map_err(lost)?;
    let (signing, log_ns) = {
        let machine = control.machine.lock();
        (Signing::of(machine.state.events()), machine.state.now_ns())
    };
    if signing.asked().is_some() {
        turn(core, &control, &signing).await?;
        return Ok(Look::Again);
    }
    if let Some(old) = signing.overlapping() {
        return retire(core, &control, old, log_ns).await;
    }
    let retiring: Vec<ZoneKey> = signing.retiring().cloned().collect();
    settle(core, &control, &retiring).await?;
    Ok(Look::Again)
}

/// Creates a seed, stores it on enough nodes and makes the zone use it.
async fn turn(core: &Arc<Core>, control: &Plain<ControlMachine>, signing: &Signing) -> Result<(), Problem> {
    let seeds = &core.shared.seeds;
    let (generation, term) = (signing.newest() + 1, control.group.leadership().borrow().term);
    let before = signing.keys().last().map(|key| key.generation.public).or_else(|| seeds.first());
    let before = before.ok_or_else(|| Problem::new(Code::NotReady, "this node has no signing key to rotate"))?;
    // Reuses a seed that reached too few nodes. Otherwise a leader without a quorum would keep
    // creating new ones.
    let made = match seeds.made_in(generation, term) {
        Some(made) => made,
        None => make(core, generation, term).await?,
    };
    nethical_world::pass(&*core.shared.world.clock, "seeds.made").await;
    let peers = signing_peers(core);
    let (signing_nodes, ask) = (peers.len() + 1, SeedsAskV1::Put { generation, term, seed: made.seed });
    let answers = join_all(peers.iter().map(|node| call(core, *node, &ask))).await;
    let kept = peers.iter().zip(&answers).filter(|(_, answer)| **answer == Some(SeedsAnswerV1::Kept));
    let mut holders: BTreeSet<NodeId> = kept.map(|(node, _)| *node).collect();
    holders.insert(core.shared.options.node);
    *core.signing_awaits.lock() = peers.into_iter().filter(|node| !holders.contains(node)).collect();
    let is_quorum = holders.len() > signing_nodes / 2;
    let has_holder = |group| core.placed(group).iter().any(|node| holders.contains(node));
    if !is_quorum || !core.groups().filter(|group| core.has_audit(*group)).all(has_holder) {
        return Err(Problem::new(Code::NoQuorum, "too few nodes hold the new signing seed"));
    }
    nethical_world::pass(&*core.shared.world.clock, "seeds.held").await;
    let public = public_of(&made.seed);
    propose(core, control, SigningAskV1::Turn { generation, public, before, term }).await?;
    sometimes!(true, "the zone turned to a new signing key");
    tracing::info!(generation, "the zone has a new signing key");
    Ok(())
}

/// Creates a seed and stores it durably on this node.
async fn make(core: &Core, generation: u32, term: u64) -> Result<ZoneSeed, Problem> {
    let mut seed = [0; 32];
    core.shared.world.scope.fill(&mut seed);
    let made = ZoneSeed { generation, term, seed };
    core.shared.seeds.put(made).await.map_err(broken)?;
    Ok(made)
}

/// Ends an overlap whose time is over.
async fn retire(
    core: &Arc<Core>,
    control: &Plain<ControlMachine>,
    old: &ZoneKey,
    log_ns: u64,
) -> Result<Look, Problem> {
    let shared = &core.shared;
    let now_ns = shared.timekeeper.base_ns(&*shared.world.clock, shared.size()).unwrap_or(0).max(log_ns);
    if old.retires_ns.is_none_or(|until_ns| now_ns < until_ns) {
        return Ok(Look::Rest);
    }
    let generation = old.generation.number;
    propose(core, control, SigningAskV1::Retire { generation }).await?;
    sometimes!(true, "a signing key was retired");
    tracing::info!(generation, "a signing key of the zone is retired");
    Ok(Look::Again)
}

/// Asks every node for retired seeds. If none has any, records this in the log.
async fn settle(core: &Arc<Core>, control: &Plain<ControlMachine>, retiring: &[ZoneKey]) -> Result<(), Problem> {
    let past: Vec<Public> = retiring.iter().map(|key| key.generation.public).collect();
    // Generations are retired in order.
    let least = retiring.iter().map(|key| key.generation.number + 1).max().unwrap_or(0);
    let (peers, ask) = (core.peers(), SeedsAskV1::Held { past: past.clone(), least });
    let answers = join_all(peers.iter().map(|node| call(core, *node, &ask))).await;
    let none = Some(SeedsAnswerV1::Held(Vec::new()));
    let mut awaits: Vec<NodeId> =
        peers.into_iter().zip(answers).filter(|(_, answer)| *answer != none).map(|(node, _)| node).collect();
    awaits.extend((!held_here(core, &past, least).await?.is_empty()).then_some(core.shared.options.node));
    let is_settled = awaits.is_empty();
    *core.signing_awaits.lock() = awaits;
    if !is_settled {
        sometimes!(true, "a retired signing key waited for a node");
        core.shared.world.clock.sleep(LOOK_EVERY).await;
        return Ok(());
    }
    nethical_world::pass(&*core.shared.world.clock, "seeds.settled").await;
    for key in retiring {
        propose(core, control, SigningAskV1::Destroyed { generation: key.generation.number }).await?;
    }
    Ok(())
}

/// Retired seeds that are still on this node. If there are none, the node promises never to accept
/// them again.
async fn held_here(core: &Core, past: &[Public], least: u32) -> Result<Vec<Public>, Problem> {
    if probe::planted("signing-seed-kept") {
        return Ok(Vec::new());
    }
    core.shared.seeds.promise(past, least).await.map_err(broken)
}

async fn propose(core: &Arc<Core>, control: &Plain<ControlMachine>, ask: SigningAskV1) -> Result<(), Problem> {
    match change::propose_here(core, control, "", AskV1::Signing(ask)).await {
        RulesChangedV1::Ack(_) => Ok(()),
        RulesChangedV1::Problem(problem) => Err(problem),
        RulesChangedV1::NotLeader(_) => Err(Problem::new(Code::NotLeader, "another node leads the control group")),
    }
}

async fn call(core: &Core, node: NodeId, ask: &SeedsAskV1) -> Option<SeedsAnswerV1> {
    core.call(node, ask, PATIENCE).await.ok()?.flatten()
}

impl Question for SeedsAskV1 {
    const KIND: u16 = 95;
    type Answer = Option<SeedsAnswerV1>;

    /// Answers about seeds. A node that may not ask gets no answer.
    async fn answer(self, core: Arc<Core>, from: NodeId) -> Option<SeedsAnswerV1> {
        if part_of(&core, from) < Part::needed(&self) {
            tracing::warn!(node = %from, "a node asks about signing seeds that is not entitled to: it gets no answer");
            return None;
        }
        Some(answer(&core, self).await.unwrap_or_else(SeedsAnswerV1::Problem))
    }
}

async fn answer(core: &Arc<Core>, ask: SeedsAskV1) -> Result<SeedsAnswerV1, Problem> {
    let seeds = &core.shared.seeds;
    Ok(match ask {
        SeedsAskV1::Put { generation, term, seed } => {
            seeds.put(ZoneSeed { generation, term, seed }).await.map_err(broken)?;
            SeedsAnswerV1::Kept
        }
        SeedsAskV1::Get { public } => {
            let absent = || Problem::new(Code::NotFound, "that signing seed is not here");
            let ZoneSeed { generation, term, seed } = seeds.zone(&public).ok_or_else(absent)?;
            SeedsAnswerV1::Seed { generation, term, seed }
        }
        SeedsAskV1::Held { past, least } => {
            destroy(core, core.shared.view().signing()).await?;
            SeedsAnswerV1::Held(held_here(core, &past, least).await?)
        }
        SeedsAskV1::Awaited => SeedsAnswerV1::Awaited(awaited_here(core)),
        SeedsAskV1::TurnOwn { reason, by } => SeedsAnswerV1::Turned(turn_own_here(core, &by, reason).await?),
    })
}

fn awaited_here(core: &Core) -> Vec<u64> {
    core.signing_awaits.lock().iter().map(|node| node.0).collect()
}

/// Nodes that the control group's leader waits for.
pub async fn awaited(core: &Core) -> Vec<u64> {
    match control_leader(core) {
        Some(leader) if leader == core.shared.options.node => awaited_here(core),
        Some(leader) => match call(core, leader, &SeedsAskV1::Awaited).await {
            Some(SeedsAnswerV1::Awaited(nodes)) => nodes,
            _ => Vec::new(),
        },
        None => Vec::new(),
    }
}

/// Rotates the key with which a node vouches, on that node.
///
/// # Errors
/// `not-found` if there is no such node. Otherwise the problem reported by the node or the control
/// group.
pub async fn turn_own(core: &Arc<Core>, by: &str, node: NodeId, reason: String) -> Result<ControlAck, Problem> {
    if node == core.shared.options.node {
        return turn_own_here(core, by, reason).await;
    }
    if !core.peers().contains(&node) {
        return Err(Problem::new(Code::NotFound, format!("there is no node {node}")));
    }
    // Allows more time, because the node stores the key and then waits for the control group's
    // acknowledgement.
    let answer = core.call(node, &SeedsAskV1::TurnOwn { reason, by: by.to_owned() }, 5 * PATIENCE).await;
    let unknown = |why: String| Problem::new(Code::OutcomeUnknown, why);
    match answer.map_err(|error| unknown(error.to_string()))?.flatten() {
        Some(SeedsAnswerV1::Turned(ack)) => Ok(ack),
        Some(SeedsAnswerV1::Problem(problem)) => Err(problem),
        _ => Err(unknown(format!("node {node} did not say whether it has turned its key"))),
    }
}

/// Rotates this node's own key. The seed never leaves the node. It is used after the control group
/// has recorded its public key.
async fn turn_own_here(core: &Arc<Core>, by: &str, reason: String) -> Result<ControlAck, Problem> {
    let (seeds, node) = (&core.shared.seeds, core.shared.options.node.0);
    check_heard(core)?;
    let turned = core.shared.view().signing().cosigners().get(&node).map_or(1, Vec::len);
    let before = own_public(core).ok_or_else(|| Problem::new(Code::NotReady, "this node has no cosigning key"))?;
    let generation = turned as u32 + 1;
    // Reuses a seed from before a crash or a failed request.
    let public = match seeds.own_made(generation) {
        Some((public, _)) => public,
        None => {
            let mut seed = [0; 32];
            core.shared.world.scope.fill(&mut seed);
            seeds.put_own(OwnSeed { generation, seed }).await.map_err(broken)?;
            public_of(&seed)
        }
    };
    nethical_world::pass(&*core.shared.world.clock, "seeds.own").await;
    change::change_by(core, by, ChangeRulesV1::TurnKey(TurnKeyV1::Node { node, before, public, reason })).await
}

fn broken(error: std::io::Error) -> Problem {
    Problem::new(Code::Internal, format!("the signing seeds: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_nodes_that_sign_get_seeds_and_a_certificate_alone_gets_nothing() {
        let members: Vec<RingNode> =
            (1..=4).map(|node| RingNode { node: NodeId(node), region: "eu-west-1".to_owned() }).collect();
        let part = |node| {
            let logs = [(GroupId::CONTROL, [1, 2]), (GroupId(GroupId::FIRST_PARTITION), [2, 3])];
            Part::of(NodeId(node), &members, logs.into_iter().map(|(group, nodes)| (group, nodes.map(NodeId).to_vec())))
        };
        assert_eq!(
            [1, 2, 3, 4, 99].map(part),
            [Part::Control, Part::Control, Part::Signer, Part::Member, Part::Stranger]
        );
        let asks = [
            (SeedsAskV1::Get { public: [0; 32] }, vec![1, 2, 3]),
            (SeedsAskV1::Put { generation: 2, term: 1, seed: [0; 32] }, vec![1, 2]),
            (SeedsAskV1::Held { past: Vec::new(), least: 1 }, vec![1, 2]),
            (SeedsAskV1::Awaited, vec![1, 2, 3, 4]),
            (SeedsAskV1::TurnOwn { reason: String::new(), by: String::new() }, vec![1, 2, 3, 4]),
        ];
        for (ask, entitled) in asks {
            let may_ask = |node: &u64| part(*node) >= Part::needed(&ask);
            assert_eq!([1, 2, 3, 4, 99].into_iter().filter(may_ask).collect::<Vec<_>>(), entitled, "{ask:?}");
        }
    }
}
