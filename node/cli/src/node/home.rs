//! `nethical cluster home`: lists, creates, changes and deletes homes.

use nethical_protocol::api::{ChangeHome, CreateHome, DeleteHome, HomeChange, HomeList, ListHomes};
use nethical_protocol::control::Redaction;
use nethical_protocol::settings::privacy::PrivacyMode;
use nethical_protocol::status::HomeStatus;
use nethical_protocol::topology::home::{HomeSpec, SurvivalGoal};
use nethical_protocol::topology::presets::{Residency, format_residency};

use super::*;
use crate::one_of;

/// How long to wait until the first partition of a new home can serve requests.
const READY_TIMEOUT: Duration = Duration::from_secs(120);

/// List, create, change and delete homes (named sets of partitions).
#[derive(Debug, Subcommand)]
pub enum HomeCommand {
    /// List homes (where agents' data is kept) and their fault tolerance.
    #[command(after_help = "Examples:\n  nethical cluster home list\n  nethical cluster home list -o json")]
    List(EndpointArgs),
    /// Create a home: a group of shards that serves agents from a region.
    #[command(after_help = "A home determines where its agents' actions are decided and stored. It is a named set of \
        partitions (shards) whose leaders are in one region. The command waits until tenants can use the new home. \
        Every region already has a home with the same name as the region. Create another home for tenants that need \
        different settings. You can change its --residency later, as long as it includes every region in \
        which the home's records have been stored. Tier ages that you omit are copied from the region's first home.\n\n\
        Exits with 3 if the region has no nodes, or if the cluster lacks the nodes that the requested settings \
        need.\n\n\
        Examples:\n  nethical cluster home create eu --region eu-west-1 --residency EU_GDPR\n  \
        nethical cluster home create trading --region us-east-1 --survive zone")]
    Create {
        /// Region in which the actions of the home's agents are decided. The leaders of the home's
        /// partitions run there.
        #[arg(long, value_name = "REGION")]
        region: String,
        #[command(flatten)]
        home: HomeArgs,
    },
    /// Change a home's region, allowed regions, fault tolerance, privacy or storage tiers.
    #[command(after_help = "Settings that you omit are unchanged. The change is recorded in the audit trail, and the \
        cluster moves the home's data to other nodes if the new settings require it. --residency must include \
        every region in which the home has had a replica, and that of its backup. The value ANYWHERE removes the \
        restriction.\n\n\
        Exits with 3 if records have been stored outside the new --residency, or if the cluster lacks the nodes for \
        --replicas or --survive.\n\n\
        Examples:\n  nethical cluster home set eu --residency EU_GDPR,eu-central-2\n  \
        nethical cluster home set eu --region eu-central-1\n  \
        nethical cluster home set eu-west-1 --survive zone\n  \
        nethical cluster home set eu-west-1 --replicas 5\n  \
        nethical cluster home set eu-west-1 --warm-after 1d --cold-after 14d")]
    Set {
        /// Move the home's leaders to this region, which its residency must allow.
        #[arg(long, value_name = "REGION")]
        region: Option<String>,
        #[command(flatten)]
        home: HomeArgs,
    },
    /// Delete a home that no tenant uses.
    #[command(after_help = "The home's partitions (shards) are deleted from the nodes and from the backup, including \
        the audit records of its former tenants. The home is not created again automatically.\n\n\
        Exits with 3 if a tenant uses the home, or if it is the cluster's only home.\n\n\
        Example:\n  nethical cluster home delete eu-west-1")]
    Delete {
        /// Name of the home.
        name: String,
        /// Skip the confirmation prompt, which appears only in a terminal.
        #[arg(long)]
        yes: bool,
        #[command(flatten)]
        endpoint: EndpointArgs,
    },
}

#[derive(Debug, Args)]
pub struct HomeArgs {
    /// Name of the home (a group of shards that serves agents from one region).
    name: String,
    /// Kind of outage that the home must survive, such as the loss of a zone or a region. By
    /// default, a new home tolerates the loss of a region. If the cluster lacks the nodes for that,
    /// the default is the largest outage that the home can survive.
    #[arg(long, value_name = "GOAL", value_parser = one_of(SurvivalGoal::ALL, SurvivalGoal::as_str))]
    survive: Option<SurvivalGoal>,
    /// Number of replicas of each partition: 3, 5 or 7. Five replicas survive the loss of any two nodes.
    /// The default is the cluster's `cluster.replicas`.
    #[arg(long, value_name = "COUNT")]
    replicas: Option<u32>,
    /// Data residency: the regions that the home's records must stay in. Give region names or
    /// presets such as EU_GDPR, separated by commas.
    #[arg(long, value_name = "REGIONS")]
    residency: Option<Residency>,
    /// How much personal data to remove from actions before this home stores them. If the tenant
    /// has its own --storage-redaction, the stricter setting applies.
    #[arg(long, value_name = "POLICY", value_parser = one_of(Redaction::ALL, Redaction::as_str))]
    storage_redaction: Option<Redaction>,
    /// Whether `nethical stats` returns exact counts or adds differential privacy noise. This is
    /// the default for tenants that are created in this home.
    #[arg(long, value_name = "MODE", value_parser = one_of(PrivacyMode::ALL, PrivacyMode::as_str))]
    privacy_mode: Option<PrivacyMode>,
    /// Age at which audit records move to the warm tier, such as 7d. 0 disables the tier. Records
    /// reach the cold and archive tiers only through the warm tier.
    #[arg(long, value_name = "AGE", value_parser = time_args::parse_seconds)]
    warm_after: Option<u64>,
    /// Age at which audit records move to the cold tier, where the backup has the only copy. 0
    /// disables the tier.
    #[arg(long, value_name = "AGE", value_parser = time_args::parse_seconds)]
    cold_after: Option<u64>,
    /// Age at which audit records move to the archive tier, which is like the cold tier but has no
    /// index for text search. 0 disables the tier.
    #[arg(long, value_name = "AGE", value_parser = time_args::parse_seconds)]
    archive_after: Option<u64>,
    /// Let tenants use the home even if its residency allows fewer than three nodes. Its records then have
    /// a single replica.
    #[arg(long)]
    allow_unreplicated: bool,
    #[command(flatten)]
    endpoint: EndpointArgs,
}

impl HomeArgs {
    fn to_change(&self) -> HomeChange {
        let Self { survive, replicas, storage_redaction, privacy_mode, .. } = *self;
        let residency = self.residency.as_ref().map(|residency| residency.regions.clone());
        HomeChange {
            region: None,
            allow_unreplicated: self.allow_unreplicated.then_some(true),
            survive,
            replicas,
            residency,
            storage_redaction,
            privacy_mode,
            warm_after_s: self.warm_after,
            cold_after_s: self.cold_after,
            archive_after_s: self.archive_after,
        }
    }

    /// Connects to the cluster and returns the client and the member list. Prints a warning about
    /// regions in `--residency` that have no nodes.
    async fn connect(&self) -> anyhow::Result<(AdminClient, MemberList)> {
        let admin = self.endpoint.connect()?;
        let member_list = admin.call(ListMembers {}).await?;
        let members =
            || member_list.members.iter().map(|view| &view.member).filter(|member| member.state != MemberState::Left);
        let has_nodes = |region: &str| members().any(|member| member.region == region);
        if let Some(warning) = self.residency.as_ref().and_then(|residency| residency.warning(has_nodes)) {
            output::eprint_line(&format!("warning: {warning}"));
        }
        Ok((admin, member_list))
    }
}

/// Runs the command.
pub async fn run(command: HomeCommand, format: Format) -> anyhow::Result<()> {
    let home = match command {
        HomeCommand::List(endpoint) => {
            let home_list = endpoint.call(ListHomes {}).await?;
            return format.print(&home_list, || print_homes(&home_list.homes));
        }
        HomeCommand::Delete { name, yes, endpoint } => return delete(name, yes, &endpoint, format).await,
        HomeCommand::Create { region, home } => create(region, &home).await?,
        HomeCommand::Set { region, home } => {
            let (admin, _) = home.connect().await?;
            send_change(&admin, ChangeHome { name: home.name.clone(), body: HomeChange { region, ..home.to_change() } })
                .await?
        }
    };
    output::note_if_unchanged(home.unchanged);
    format.print(&home, || print_homes(std::slice::from_ref(&home)))
}

/// Creates a home and waits until one of its partitions can serve requests.
async fn create(region: String, args: &HomeArgs) -> anyhow::Result<HomeStatus> {
    let (admin, members) = args.connect().await?;
    let homes = admin.call(ListHomes {}).await?.homes;
    // Tier ages that the flags omit are copied from an existing home, preferably in the same
    // region.
    let template = homes.iter().find(|home| home.region == region).or(homes.first());
    let tiers = template.map(|home| home.tiers).unwrap_or_default();
    let body = args.to_change().apply_to(HomeSpec { name: args.name.clone(), region, tiers, ..HomeSpec::default() });
    let created = send_change(&admin, CreateHome { body }).await?;

    let is_ready = |home: &HomeStatus| home.name == args.name && !home.partitions.is_empty();
    let pending_reason = |home_list: &HomeList| {
        (!home_list.homes.iter().any(is_ready)).then(|| {
            format!(
                "home {} has no partition that is ready to serve agents; check `nethical \
                status`",
                args.name
            )
        })
    };
    let home_list = wait::poll_until(
        ServerPool::new(admin, &members),
        ListHomes {},
        Instant::now() + READY_TIMEOUT,
        pending_reason,
    )
    .await?;
    Ok(HomeStatus { unchanged: created.unchanged, ..home_list.homes.into_iter().find(is_ready).unwrap_or(created) })
}

async fn delete(name: String, yes: bool, endpoint: &EndpointArgs, format: Format) -> anyhow::Result<()> {
    let prompt = format!("Delete home {name} with the audit records of its former tenants? This cannot be undone.");
    if !yes && std::io::stdin().is_terminal() && !prompt_confirmation(&prompt) {
        return Err(exit_error(Exit::Refused, "nothing was deleted; use --yes to skip this prompt"));
    }
    let line = format!("home {name} is deleted; the nodes delete its data in the background");
    let ack = send_change(&endpoint.connect()?, DeleteHome { name }).await?;
    output::note_if_unchanged(ack.unchanged);
    format.line(&ack, &line)
}

/// Prints a table of homes.
pub fn print_homes(homes: &[HomeStatus]) -> anyhow::Result<()> {
    let header = ["HOME", "REGION", "GOAL", "REPLICAS", "RESIDENCY", "REDACTION", "PRIVACY", "PARTITIONS", "SURVIVAL"];
    let rows = homes.iter().map(|home| {
        row![
            home.name,
            home.region,
            output::or_dash(home.survive.map(SurvivalGoal::as_str)),
            home.replicas,
            output::or_dash((!home.residency.is_empty()).then(|| format_residency(&home.residency))),
            home.storage_redaction.as_str(),
            home.privacy_mode.as_str(),
            format_ids(&home.partitions),
            home.survival
        ]
    });
    output::print_rows(&header, rows, "no homes yet")
}
