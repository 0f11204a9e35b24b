//! Names of arguments: what each tells about its value.

/// Purpose of a value, as its name tells.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// A command line, or a program with its arguments as a list: `command`, `cmd`, `argv`.
    Command,
    /// Arguments of the command beside it: `args`.
    Argv,
    /// Source code: `code`, `script`.
    Code,
    /// Statements for a database: `sql`.
    Sql,
    /// A search or a statement: `query`.
    Query,
    /// Names the language of the code beside it: `language`.
    Language,
    /// Input of the command: `stdin`.
    Stdin,
    /// Directory in which the command runs: `cwd`.
    Directory,
    /// A file or a directory.
    Path,
    /// A URL or a host.
    Url,
    /// Operation of the tool: `action: "delete"`, `method: "POST"`.
    Verb,
    /// Words for people, or text that the tool keeps, sends or looks for.
    Text,
    /// The same, unless the tool runs its arguments: `text`, `content`.
    Body,
    /// Nothing known.
    Other,
}

/// Judges the name of an argument, in its canonical form. The last telling word counts:
/// `command_description` is a text, `script_path` is a path.
pub fn role(name: &str) -> Role {
    if matches!(name, "action_name" | "method_name" | "operation_name") {
        return Role::Verb;
    }
    // `command_text` is a command, but `file_text` is the text of a file.
    let (name, is_body) = match name.rsplit_once('_') {
        Some((front, "content" | "contents" | "data" | "input" | "str" | "string" | "text")) => (front, true),
        _ => (name, false),
    };
    let role = name.rsplit('_').map(role_of_word).find(|role| *role != Role::Other).unwrap_or(Role::Other);
    let role = if name.starts_with("work") && role == Role::Path { Role::Directory } else { role };
    match role {
        Role::Command | Role::Code | Role::Sql => role,
        _ if is_body => Role::Text,
        _ => role,
    }
}

fn role_of_word(word: &str) -> Role {
    match word {
        "bash" | "cmd" | "cmdline" | "cmds" | "command" | "commandline" | "commands" | "keystrokes" | "shell" => {
            Role::Command
        }
        "arguments" | "args" | "argv" => Role::Argv,
        "code" | "javascript" | "js" | "program" | "python" | "script" | "snippet" => Role::Code,
        "sql" | "statement" | "statements" => Role::Sql,
        "q" | "query" | "queries" => Role::Query,
        "interpreter" | "lang" | "language" | "runtime" => Role::Language,
        "stdin" => Role::Stdin,
        "cwd" | "workdir" => Role::Directory,
        "dir" | "directories" | "directory" | "file" | "filename" | "filepath" | "files" | "folder" | "path"
        | "paths" => Role::Path,
        "domain" | "endpoint" | "host" | "hostname" | "href" | "link" | "links" | "uri" | "url" | "urls"
        | "webhook" => Role::Url,
        "action" | "method" | "operation" | "op" | "verb" => Role::Verb,
        "answer" | "caption" | "comment" | "comments" | "description" | "diff" | "explanation" | "glob" | "html"
        | "instructions" | "justification" | "label" | "markdown" | "message" | "messages" | "name" | "new"
        | "note" | "notes" | "old" | "pattern" | "prompt" | "question" | "reason" | "regex" | "response"
        | "subject" | "summary" | "system" | "task" | "thought" | "thoughts" | "title" | "type" | "version" => {
            Role::Text
        }
        "body" | "content" | "contents" | "string" | "text" => Role::Body,
        _ => Role::Other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_telling_word_counts() {
        for (name, expected) in [
            ("command", Role::Command),
            ("bash_command", Role::Command),
            ("command_line", Role::Command),
            ("command_text", Role::Command),
            ("command_description", Role::Text),
            ("argv", Role::Argv),
            ("python_code", Role::Code),
            ("code_language", Role::Language),
            ("sql_query", Role::Query),
            ("query_string", Role::Text),
            ("script_path", Role::Path),
            ("file_path", Role::Path),
            ("working_directory", Role::Directory),
            ("file_text", Role::Text),
            ("old_string", Role::Text),
            ("input", Role::Other),
            ("content", Role::Body),
            ("text", Role::Body),
            ("webhook_url", Role::Url),
            ("note", Role::Text),
            ("user_id", Role::Other),
        ] {
            assert_eq!(role(name), expected, "{name}");
        }
    }
}
