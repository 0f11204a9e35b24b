//! The tools that coding agents bring along, by the names that they give them.

use nethical_protocol::action::ActionKind;
use nethical_protocol::fields::letters;

const SHELLS: [&str; 10] = [
    "bash",
    "execcommand",
    "localshell",
    "powershell",
    "runcommand",
    "runinterminal",
    "runshellcommand",
    "shell",
    "shellcommand",
    "terminal",
];
const FILES: [&str; 22] = [
    "applypatch",
    "create",
    "edit",
    "editfile",
    "glob",
    "grep",
    "grepsearch",
    "listdirectory",
    "ls",
    "multiedit",
    "notebookedit",
    "notebookread",
    "read",
    "readfile",
    "readmanyfiles",
    "replace",
    "searchfilecontent",
    "strreplaceeditor",
    "view",
    "viewimage",
    "write",
    "writefile",
];
const AGENTS: [&str; 4] = ["agent", "delegatetoagent", "spawnagent", "task"];

/// Returns the kind of action of a tool. A tool that is not known is a tool call.
pub fn kind_of(tool: &str) -> ActionKind {
    let name: String = letters(tool).collect();
    let is_in = |list: &[&str]| list.contains(&name.as_str());
    if is_in(&SHELLS) {
        ActionKind::CodeExecution
    } else if is_in(&FILES) {
        ActionKind::DataAccess
    } else if is_in(&AGENTS) {
        ActionKind::Delegation
    } else {
        ActionKind::ToolCall
    }
}

/// Returns server and tool of a name such as `mcp__github__create_issue`.
pub fn server_in(name: &str) -> Option<(&str, &str)> {
    name.strip_prefix("mcp__")?.split_once("__")
}
