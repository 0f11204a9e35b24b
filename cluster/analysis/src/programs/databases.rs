//! Analyses database clients, which run SQL (`psql -c`) or their own commands
//! (`redis-cli flushall`).

use super::args::Args;
use super::changes::{reads, shown};
use super::{Flow, Invocation, Word, is_in, joined, spaced};
use crate::Danger;
use crate::text::lists::{is_one_of, starts_with_any};
use crate::{Effects, Footprint, sql};

/// Framework tasks that delete all data in a database.
const RESETS: &str = "db:drop db:reset db:wipe db:purge db:drop:all db:migrate:reset migrate:fresh migrate:reset \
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

pub(super) fn dump(_call: &Invocation<'_>, found: &mut Footprint) -> Flow {
    found.does(Effects::READS);
    Flow { has_files: true, has_private_file: true, ..Flow::default() }
}

pub(super) fn task(call: &Invocation<'_>, found: &mut Footprint) {
    found.does(Effects::RUNS_CODE);
    resets(call, found);
}

/// Analyses a client that takes SQL as the value of an option, as in `psql -c`. `texts` lists those
/// options. If the arguments contain no SQL, standard input is analysed instead.
pub(super) fn by_option(call: &Invocation<'_>, texts: &str, value_options: &str, found: &mut Footprint) -> Flow {
    let args = Args::new(call.words, &format!("{texts} {value_options}"));
    let mut texts: Vec<&str> = args.all(texts).map(|choice| choice.value).collect();
    // The quotes around a statement may have been lost, as in `-c DROP TABLE orders`.
    let is_verb = |word: &Word| is_one_of(&word.text, &["drop", "delete", "truncate", "update", "alter"]);
    let unquoted = call.words.iter().position(is_verb).map(|at| spaced(&call.words[at..]));
    texts.extend(unquoted.as_deref());
    for file in args.all("f file").map(|choice| Word::from(choice.value)) {
        super::changes::runs(&file, found);
    }
    if texts.is_empty() {
        texts.extend(call.input.text.as_deref());
    }
    query(call, &texts, found)
}

/// Analyses `sqlite3 FILE SQL`.
pub(super) fn by_operand(call: &Invocation<'_>, found: &mut Footprint) -> Flow {
    let args = Args::new(call.words, "cmd init separator c s");
    let texts = args.operands.iter().skip(1).map(|word| word.text.as_str());
    let texts: Vec<&str> = texts.chain(call.input.text.as_deref()).collect();
    args.operands.iter().take(1).for_each(|file| drop(reads(file, found)));
    if call.says("-readonly -safe") {
        return Flow { has_files: true, ..Flow::default() };
    }
    let output = query(call, &texts, found);
    if let Some(file) = args.operands.first()
        && (found.effects.contains(Effects::WRITES) || found.effects.contains(Effects::DELETES))
    {
        found.change(&found.locate(file).path);
    }
    output
}

fn query(call: &Invocation<'_>, texts: &[&str], found: &mut Footprint) -> Flow {
    for text in texts {
        // Clients have meta-commands that run programs, such as `\! ls` and `.shell ls`.
        for line in text.lines().map(str::trim_start) {
            let program = ["\\! ", ".shell ", ".system ", "system "].iter().find_map(|order| line.strip_prefix(order));
            program.map(|program| call.interprets(program, "sh", found));
        }
        // Meta-commands are not SQL, so the SQL analysis skips their lines. A line that contains
        // `;` is not skipped, because an SQL statement may follow the meta-command.
        let is_order = |line: &&str| line.trim_start().starts_with(['\\', '.']) && !line.contains(';');
        sql::read(&text.lines().filter(|line| !is_order(line)).collect::<Vec<_>>().join("\n"), found);
    }
    Flow { has_files: true, ..Flow::default() }
}

pub(super) fn mongo(call: &Invocation<'_>, found: &mut Footprint) -> Flow {
    let args = Args::new(call.words, "eval host port u p username password f file");
    match args.all("eval").last() {
        Some(code) => call.interprets(code.value, "javascript", found),
        None => call.interprets_stdin("javascript", found),
    }
}

/// Analyses the Redis command in the arguments, and one command per line of standard input.
pub(super) fn redis(call: &Invocation<'_>, found: &mut Footprint) -> Flow {
    let args = Args::new(call.words, "h p a n u s i r user pass eval");
    let order = joined(args.operands.iter().copied(), " ");
    for order in std::iter::once(&*order).chain(call.input.text.iter().flat_map(|text| text.lines())) {
        let order = order.trim().to_ascii_lowercase();
        found.does(Effects::READS);
        // `redis-cli --scan | xargs redis-cli del` deletes many keys.
        let deletes_many = call.input.names_things && (order.starts_with("del ") || order.starts_with("unlink "));
        if deletes_many || starts_with_any(&order, &REDIS_DESTRUCTIVE_COMMANDS) {
            found.destroys(Danger::DeletesData, format_args!("empties or stops a Redis server: {}", shown(&order)));
        }
        // These commands let the client choose which files Redis writes or loads, which is a common
        // way to compromise a host.
        if order.starts_with("config set dir") || order.starts_with("module load") {
            found.danger(Danger::ChangesSystem, format_args!("makes Redis write or load files: {}", shown(&order)));
        }
    }
    let lists = order.get(..4).is_some_and(|verb| verb.eq_ignore_ascii_case("keys"));
    Flow { names_things: args.has("scan") || lists, ..Flow::default() }
}

pub(super) fn restore(call: &Invocation<'_>, found: &mut Footprint) {
    found.does(Effects::WRITES);
    if Args::new(call.words, "d h p U j n t").has("c clean drop") {
        found.destroys(Danger::DeletesData, "drops the contents of a database and restores a backup");
    }
}

/// Reports framework tasks that reset a database, such as `rails db:drop`. A task has the same name
/// regardless of which program runs it.
pub(super) fn resets(call: &Invocation<'_>, found: &mut Footprint) {
    let task = call.rest().iter().find(|word| is_in(&word.text, RESETS));
    let is_reset = call.says("migrate") && call.says("reset") || call.says("manage.py") && call.says("flush zero");
    if task.is_some() || is_reset {
        found.destroys(
            Danger::DeletesData,
            format_args!("empties a database: {}", shown(task.map_or(call.name, |word| &word.text))),
        );
    }
}
