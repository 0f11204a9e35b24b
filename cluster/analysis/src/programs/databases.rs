//! Analyses database clients, which run SQL (`psql -c`) or their own commands
//! (`redis-cli flushall`).

use super::args::Args;
use super::file_access::script_runs;
use super::file_access::{analyse_read, display_text};
use super::{Flow, Invocation, Word, command_line, is_in, join_words};
use crate::Danger;
use crate::text::lists::{is_one_of, starts_with_any};
use crate::{Effects, Footprint, sql};

/// Framework tasks that delete all data in a database.
const RESET_TASKS: &str = "db:drop db:reset db:wipe db:purge db:drop:all db:migrate:reset migrate:fresh migrate:reset \
    migrate:refresh schema:drop doctrine:database:drop doctrine:schema:drop ecto.drop ecto.reset reset_db sqlflush \
    --force-reset --accept-data-loss";
/// Redis commands that delete data or stop the server.
const REDIS_DESTRUCTIVE_COMMANDS: [&str; 9] = [
    "flush",
    "shutdown",
    "cluster reset",
    "cluster forget",
    "debug segfault",
    "acl deluser",
    "swapdb",
    "function flush",
    "replicaof",
];

pub(super) fn analyse_pg_dump(_call: &Invocation<'_>, footprint: &mut Footprint) -> Flow {
    footprint.add_effects(Effects::READS);
    Flow { has_files: true, has_private_file: true, ..Flow::default() }
}

pub(super) fn analyse_framework_task(call: &Invocation<'_>, footprint: &mut Footprint) {
    footprint.add_effects(Effects::RUNS_CODE);
    check_database_reset(call, footprint);
}

/// Analyses a client that takes SQL as the value of an option, as in `psql -c`. `sql_options` lists
/// those options. If the arguments contain no SQL, standard input is analysed instead.
pub(super) fn analyse_sql_client(
    call: &Invocation<'_>,
    sql_options: &str,
    value_options: &str,
    footprint: &mut Footprint,
) -> Flow {
    let args = Args::new(call.words, &format!("{sql_options} {value_options}"));
    let mut texts: Vec<&str> = args.occurrences(sql_options).map(|option| option.value).collect();
    // The quotes around a statement may have been lost, as in `-c DROP TABLE orders`.
    let is_verb = |word: &Word| is_one_of(&word.text, &["drop", "delete", "truncate", "update", "alter"]);
    let unquoted = call.words.iter().position(is_verb).map(|pos| command_line(&call.words[pos..]));
    texts.extend(unquoted.as_deref());
    for file in args.occurrences("f file").map(|option| Word::from(option.value)) {
        super::file_access::analyse_execution(&file, "sql", footprint);
    }
    if texts.is_empty() {
        script_runs::check_input_run(call.input, footprint);
        texts.extend(call.input.text.as_deref());
    }
    analyse_statements(call, &texts, footprint)
}

/// Analyses `sqlite3 FILE SQL`.
pub(super) fn analyse_sqlite(call: &Invocation<'_>, footprint: &mut Footprint) -> Flow {
    let args = Args::new(call.words, "cmd init separator c s");
    let statements = args.operands.iter().skip(1).map(|word| word.text.as_str());
    let statements: Vec<&str> = statements.chain(call.input.text.as_deref()).collect();
    args.operands.iter().take(1).for_each(|file| drop(analyse_read(file, footprint)));
    if call.has_argument("-readonly -safe") {
        return Flow { has_files: true, ..Flow::default() };
    }
    script_runs::check_input_run(call.input, footprint);
    let output = analyse_statements(call, &statements, footprint);
    if let Some(file) = args.operands.first()
        && (footprint.effects.contains(Effects::WRITES) || footprint.effects.contains(Effects::DELETES))
    {
        footprint.add_changed_path(&footprint.classify_path(file).path);
    }
    output
}

/// Analyses the SQL and the meta-commands that a database client runs, and returns its output.
fn analyse_statements(call: &Invocation<'_>, statements: &[&str], footprint: &mut Footprint) -> Flow {
    for text in statements {
        // Clients have meta-commands that run programs, such as `\! ls` and `.shell ls`.
        for line in text.lines().map(str::trim_start) {
            let program = ["\\! ", ".shell ", ".system ", "system "]
                .iter()
                .find_map(|meta_prefix| line.strip_prefix(meta_prefix));
            if let Some(program) = program {
                call.analyse_inline_code(program, "sh", footprint);
            }
        }
        // Meta-commands are not SQL, so the SQL analysis skips their lines. A line that contains
        // `;` is not skipped, because an SQL statement may follow the meta-command.
        let is_meta_command = |line: &&str| line.trim_start().starts_with(['\\', '.']) && !line.contains(';');
        sql::analyse(&text.lines().filter(|line| !is_meta_command(line)).collect::<Vec<_>>().join("\n"), footprint);
    }
    Flow { has_files: true, ..Flow::default() }
}

pub(super) fn analyse_mongosh(call: &Invocation<'_>, footprint: &mut Footprint) -> Flow {
    let args = Args::new(call.words, "eval host port u p username password f file");
    match args.occurrences("eval").last() {
        Some(code) => call.analyse_inline_code(code.value, "javascript", footprint),
        None => call.analyse_stdin_as_code("javascript", footprint),
    }
}

/// Analyses the Redis command in the arguments, and one command per line of standard input.
pub(super) fn analyse_redis_cli(call: &Invocation<'_>, footprint: &mut Footprint) -> Flow {
    let args = Args::new(call.words, "h p a n u s i r user pass eval");
    let command = join_words(args.operands.iter().copied(), " ");
    for command in std::iter::once(&*command).chain(call.input.text.iter().flat_map(|text| text.lines())) {
        let command = command.trim().to_ascii_lowercase();
        footprint.add_effects(Effects::READS);
        // `redis-cli --scan | xargs redis-cli del` deletes many keys.
        let deletes_many = call.input.is_listing && (command.starts_with("del ") || command.starts_with("unlink "));
        if deletes_many || starts_with_any(&command, &REDIS_DESTRUCTIVE_COMMANDS) {
            footprint.add_deletion_danger(
                Danger::DeletesData,
                format_args!("empties or stops a Redis server: {}", display_text(&command)),
            );
        }
        // These commands let the client choose which files Redis writes or loads, which is a common
        // way to compromise a host.
        if command.starts_with("config set dir") || command.starts_with("module load") {
            footprint.add_danger(
                Danger::ChangesSystem,
                format_args!("makes Redis write or load files: {}", display_text(&command)),
            );
        }
    }
    let lists_keys = command.get(..4).is_some_and(|verb| verb.eq_ignore_ascii_case("keys"));
    Flow { is_listing: args.has("scan") || lists_keys, ..Flow::default() }
}

pub(super) fn analyse_pg_restore(call: &Invocation<'_>, footprint: &mut Footprint) {
    footprint.add_effects(Effects::WRITES);
    if Args::new(call.words, "d h p U j n t").has("c clean drop") {
        footprint.add_deletion_danger(Danger::DeletesData, "drops the contents of a database and restores a backup");
    }
}

/// Reports framework tasks that reset a database, such as `rails db:drop`. A task has the same name
/// regardless of which program runs it.
pub(super) fn check_database_reset(call: &Invocation<'_>, footprint: &mut Footprint) {
    let task = call.arguments().iter().find(|word| is_in(&word.text, RESET_TASKS));
    let is_reset = call.has_argument("migrate") && call.has_argument("reset")
        || call.has_argument("manage.py") && call.has_argument("flush zero");
    if task.is_some() || is_reset {
        footprint.add_deletion_danger(
            Danger::DeletesData,
            format_args!("empties a database: {}", display_text(task.map_or(call.name, |word| &word.text))),
        );
    }
}
