//! Maps the parser names in the knowledge base to the functions that analyse a program invocation.

use super::changes::{shown, writes};
use super::network::{self, many, remote};
use super::{
    Flow, Invocation, Word, archives, bytes_of, containers, databases, disks, files, find, git, guard, interpreters,
    is_help_only, is_in, lists, packages, plain, services, spaced, system, text, windows, wrappers,
};
use crate::fuel::BYTES_PER_UNIT;
use crate::knowledge::Knowledge;
use crate::knowledge::entries::{Arguments, Command, Parser, Program};
use crate::{Danger, Effects, Footprint};

/// Programs whose first operand is a subcommand. Policies see both the program name alone and the
/// name with the subcommand, such as `npm` and `npm publish`.
pub(super) const SUBCOMMAND_PROGRAMS: &str = "apt apt-get aws az brew bun cargo docker gcloud gem gh git go helm kubectl npm \
    nuget pip pip3 pnpm podman poetry systemctl terraform twine uv yarn";

/// Records the effects and dangers of an invocation, and returns a description of its standard
/// output.
pub(super) fn judge(program: &Program, call: &Invocation<'_>, found: &mut Footprint) -> Flow {
    // Programs that run other programs are handled first, because a `--help` in their arguments may
    // belong to the inner program.
    if let Some(output) = program.parser.and_then(|parser| launch(parser, program, call, found)) {
        return output;
    }
    if is_help_only(call.words) {
        return Flow::default();
    }
    found.does(program.effects);
    for pair in call.words.windows(2).filter(|_| !program.writes.is_empty()) {
        if is_in(&pair[0].text, &program.writes) {
            writes(&pair[1], found);
        } else if let Some((_, value)) = pair[1].text.split_once('=').filter(|(name, _)| is_in(name, &program.writes)) {
            writes(&Word::from(value), found);
        } else if let Some(value) = super::attached_value(&pair[1].text, &program.writes) {
            writes(&Word::from(value), found);
        }
    }
    let Some(parser) = program.parser else { return Flow::default() };
    print(parser, program, call, found).unwrap_or_else(|| {
        change(parser, program, call, found);
        Flow::default()
    })
}

/// Analyses a program that runs other programs. Returns `None` if `parser` is not for such a
/// program.
fn launch(parser: Parser, program: &Program, call: &Invocation<'_>, found: &mut Footprint) -> Option<Flow> {
    Some(match parser {
        Parser::Wrapper => wrappers::wrapper(call, &program.value_options, program.operands, found),
        Parser::Runner => wrappers::runner(call, &program.subcommands, found),
        Parser::Interpreter => {
            interpreters::interpreter(call, &program.language, &program.code, &program.value_options, found)
        }
        Parser::Env => wrappers::variables(call, found),
        Parser::Command => wrappers::command(call, found),
        Parser::Watch => wrappers::line(call, found),
        Parser::Tmux => wrappers::panes(call, found),
        Parser::StartProcess => windows::start(call, found),
        Parser::Xargs => lists::xargs(call, found),
        Parser::Parallel => lists::parallel(call, found),
        Parser::Sh => interpreters::shell(call, found),
        Parser::Su => interpreters::switch_user(call, found),
        Parser::Eval => interpreters::evaluate(call, found),
        Parser::Source => interpreters::source(call, found),
        Parser::Deno => interpreters::deno(call, found),
        Parser::Awk => interpreters::awk(call, found),
        Parser::At => call.interprets_stdin("sh", found),
        Parser::Powershell => windows::shell(call, found),
        Parser::Docker => containers::docker(call, found),
        Parser::Kubectl => containers::kubectl(call, found),
        _ => return None,
    })
}

/// Analyses a program and describes its standard output, which later commands may use. Returns
/// `None` if `parser` is not for such a program.
fn print(parser: Parser, program: &Program, call: &Invocation<'_>, found: &mut Footprint) -> Option<Flow> {
    Some(match parser {
        Parser::Dd => files::dd(call, found),
        Parser::Tee => files::tee(call, found),
        Parser::Touch => files::create(call, found),
        Parser::Tar => files::tar(call, found),
        Parser::Zip if call.name.starts_with("7z") && is_in(super::first_text(call.rest()), "e x") => {
            archives::unzip(call, found)
        }
        Parser::Zip => files::pack(call, found),
        Parser::Unzip => archives::unzip(call, found),
        Parser::Find => find::find(call, found),
        Parser::Fd => find::fd(call, found),
        Parser::Editor => files::edit(call, found),
        Parser::Pgrep => system::pgrep(call, found),
        Parser::Cat => plain::content(call, found),
        Parser::Grep => plain::search(call, found),
        Parser::Printenv => plain::variables(call, found),
        Parser::SystemInfo => plain::system_info(call),
        Parser::Ls => plain::names(call, found),
        Parser::GetChilditem => windows::list(call, found),
        Parser::Git => git::git(call, found),
        Parser::Curl => network::curl(call, found),
        Parser::Wget => network::wget(call, found),
        Parser::Httpie => network::http(call, found),
        Parser::Ssh => remote::ssh(call, found),
        Parser::Nc => remote::connect(call, found),
        Parser::Ftp => remote::transfer(call, found),
        Parser::Ansible => many::ansible(call, found),
        Parser::Pdsh => many::everywhere(call, found),
        Parser::SqlClient => databases::by_option(call, &program.code, &program.value_options, found),
        Parser::Sqlite => databases::by_operand(call, found),
        Parser::Mongosh => databases::mongo(call, found),
        Parser::RedisCli => databases::redis(call, found),
        Parser::PgDump => databases::dump(call, found),
        Parser::Java => services::jar(call, found),
        Parser::ServiceClient => services::manage(call, found),
        Parser::InvokeWebrequest => windows::request(call, found),
        Parser::Echo => text::echo(call, found),
        Parser::Printf => text::printf(call, found),
        Parser::Base64 => text::decode(call, found),
        Parser::Sed => text::change(call, found),
        _ => return None,
    })
}

/// Analyses a program whose standard output the analysis ignores.
fn change(parser: Parser, program: &Program, call: &Invocation<'_>, found: &mut Footprint) {
    match parser {
        Parser::Rm => files::remove(call, found),
        // On Windows, `rmdir /s` also deletes the directory's contents. Without `/s`, `rmdir`
        // removes only empty directories.
        Parser::Rmdir if call.any(|text| text.eq_ignore_ascii_case("/s")) => windows::remove(call, found),
        Parser::Rmdir => found.does(Effects::DELETES),
        Parser::Shred => files::shred(call, found),
        Parser::Mv => files::rename(call, found),
        Parser::Cp => files::copy(call, found),
        Parser::Truncate => files::truncate(call, found),
        Parser::Mkdir => files::make_directory(call, found),
        Parser::Chmod => files::permit(call, found),
        Parser::Hg => git::other(call, found),
        Parser::Scp => remote::copy(call, found),
        Parser::Dig => remote::ask(call, found),
        Parser::Mail => remote::mail(call, found),
        Parser::PackageManager => packages::manage(call, &program.subcommands, found),
        Parser::PgRestore => databases::restore(call, found),
        Parser::Rails => databases::task(call, found),
        Parser::Kill => system::kill(call, found),
        Parser::Crontab => system::crontab(call, found),
        Parser::Nethical => guard::command(call, found),
        Parser::Mkfs => disks::format(call, found),
        Parser::Umount => disks::unmount(call, found),
        Parser::DiskTool => disks::tool(call, &program.subcommands, found),
        Parser::Del => windows::remove(call, found),
        Parser::Format => windows::format_drive(call, found),
        Parser::CopyItem => windows::write(call, found),
        other => unreachable!("the parser {other:?} should have been handled earlier"),
    }
}

/// Records the danger of every `[[command]]` entry in `knowledge` that matches the invocation.
/// `is_known` is `true` if the program has its own entry in the knowledge base. In that case,
/// entries that apply to any program (`*`) are skipped.
pub(super) fn match_command_rules(knowledge: &Knowledge, call: &Invocation<'_>, is_known: bool, found: &mut Footprint) {
    let is_metered = !knowledge.is_built_in();
    if is_metered && !found.charge_fuel(knowledge.lookup_cost(call.name)) {
        return;
    }

    let mut commands =
        knowledge.commands(call.name).filter(|command| !is_known || &*command.programs != "*").peekable();
    if commands.peek().is_none() {
        return;
    }
    let arguments: Vec<String> = call.rest().iter().map(|word| Arguments::comparable(&word.text)).collect();
    let fits = |command: &Command| {
        command.with.iter().all(|any| any.matches_any(&arguments)) && !command.without.matches_any(&arguments)
    };
    for command in commands {
        if is_metered && !found.charge_fuel(command_cost(command, call.words)) {
            return;
        }
        if !fits(command) {
            continue;
        }
        found.does(match command.danger {
            Danger::DeletesData | Danger::DestroysSystem | Danger::LosesWork => {
                Effects::DELETES | Effects::IRREVERSIBLE
            }
            Danger::Publishes => Effects::SENDS | Effects::IRREVERSIBLE,
            Danger::GrantsAccess => Effects::PERMISSIONS | Effects::WRITES,
            Danger::ReadsSecrets | Danger::LeaksSecrets | Danger::Reconnaissance => Effects::READS,
            Danger::SpendsMoney => Effects::SPENDS,
            Danger::AnalysisIncomplete => Effects::ANALYSIS_INCOMPLETE,
            _ => Effects::WRITES,
        });
        found.add_danger_for(
            command.danger,
            call.name,
            format_args!("{}: {}", command.why, shown(&spaced(call.words))),
        );
    }
}

/// Returns the fuel cost of matching the words against a `[[command]]` entry and copying them into
/// the finding's description.
fn command_cost(command: &Command, words: &[Word]) -> usize {
    let bytes = bytes_of(words);
    let lists = command.with.iter().chain([&command.without]);
    bytes / BYTES_PER_UNIT + lists.map(|list| list.cost(words.len(), bytes)).sum::<usize>()
}
