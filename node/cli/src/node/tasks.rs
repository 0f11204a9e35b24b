//! `nethical node tasks` and `restart-task`: shows and restarts the background tasks of nodes.

use nethical_protocol::api::{ListTasks, RestartTask, RestartTaskRequest, TaskView};

use super::*;

#[derive(Debug, Args)]
pub struct RestartArgs {
    /// Id of the node that runs the background task.
    #[arg(value_name = "ID")]
    id: u64,
    /// Name of the task, as shown by `nethical node tasks`.
    task: String,
    #[command(flatten)]
    endpoint: EndpointArgs,
}

/// Prints the background tasks of all nodes. Fails with exit code 10 if some nodes are missing.
pub async fn list(endpoint: &EndpointArgs, format: Format) -> anyhow::Result<()> {
    let task_list = endpoint.call(ListTasks {}).await?;
    if format == Format::Json {
        output::print_json(&task_list)?;
    } else {
        print_tasks(&task_list.tasks)?;
    }
    if task_list.errors.is_empty() {
        return Ok(());
    }
    let message = format!("the list is incomplete: {}; run `nethical status`", task_list.errors.join("; "));
    Err(output::exit_error(output::Exit::Unhealthy, message))
}

fn print_tasks(tasks: &[TaskView]) -> anyhow::Result<()> {
    let mut table = output::table(&["NODE", "TASK", "RESTARTS", "LAST REASON"]);
    for TaskView { node, name, restarts, reason } in tasks {
        table.add_row(row![node, name, restarts, reason.as_deref().unwrap_or("-")]);
    }
    output::print_table(&table, "no tasks")
}

/// Restarts a background task on a node.
pub async fn restart(args: &RestartArgs, format: Format) -> anyhow::Result<()> {
    let body = RestartTaskRequest { task: args.task.clone() };
    let task = send_change(&args.endpoint.connect()?, RestartTask { node: NodeId(args.id), body }).await?;
    format.line(&task, &format!("node {} is restarting task `{}`", task.node, task.name))
}
