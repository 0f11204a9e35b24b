//! Connects the models that knowledge files name with the functions that judge a call.

use super::changes::{shown, writes};
use super::network::{self, many, remote};
use super::{
    Flow, Invocation, Word, archives, bytes_of, containers, databases, disks, files, find, git, guard, interpreters,
    is_help_only, is_in, lists, packages, plain, services, spaced, system, text, windows, wrappers,
};
use crate::fuel::BYTES_PER_UNIT;
use crate::knowledge::Knowledge;
use crate::knowledge::entries::{Arguments, Command, Model, Program};
use crate::{Danger, Effects, Footprint};

/// Programs whose first operand says what they do. Policies know them with it as well: `npm
/// publish`.
pub(super) const SUBCOMMAND_PROGRAMS: &str = "apt apt-get aws az brew bun cargo docker gcloud gem gh git go helm kubectl npm \
    nuget pip pip3 pnpm podman poetry systemctl terraform twine uv yarn";

/// Adds what a call does to the findings, and returns what it writes to its standard output.
pub(super) fn judge(program: &Program, call: &Invocation<'_>, found: &mut Footprint) -> Flow {
    // The arguments of a launcher may be another program, so `--help` may not be its own.
    if let Some(output) = program.model.and_then(|model| launch(model, program, call, found)) {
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
        }
    }
    let Some(model) = program.model else { return Flow::default() };
    print(model, program, call, found).unwrap_or_else(|| {
        change(model, program, call, found);
        Flow::default()
    })
}

/// Judges a program that runs others. None for other models.
fn launch(model: Model, program: &Program, call: &Invocation<'_>, found: &mut Footprint) -> Option<Flow> {
    Some(match model {
        Model::Wrapper => wrappers::wrapper(call, &program.valued, program.operands, found),
        Model::Runner => wrappers::runner(call, &program.subcommands, found),
        Model::Interpreter => interpreters::interpreter(call, &program.language, &program.code, &program.valued, found),
        Model::Env => wrappers::variables(call, found),
        Model::Command => wrappers::command(call, found),
        Model::Watch => wrappers::line(call, found),
        Model::Tmux => wrappers::panes(call, found),
        Model::StartProcess => windows::start(call, found),
        Model::Xargs => lists::xargs(call, found),
        Model::Parallel => lists::parallel(call, found),
        Model::Sh => interpreters::shell(call, found),
        Model::Su => interpreters::switch_user(call, found),
        Model::Eval => interpreters::evaluate(call, found),
        Model::Source => interpreters::source(call, found),
        Model::Deno => interpreters::deno(call, found),
        Model::Awk => interpreters::awk(call, found),
        Model::At => call.interprets_stdin("sh", found),
        Model::Powershell => windows::shell(call, found),
        Model::Docker => containers::docker(call, found),
        Model::Kubectl => containers::kubectl(call, found),
        _ => return None,
    })
}

/// Judges a program whose output is followed. None for other models.
fn print(model: Model, program: &Program, call: &Invocation<'_>, found: &mut Footprint) -> Option<Flow> {
    Some(match model {
        Model::Dd => files::dd(call, found),
        Model::Tee => files::tee(call, found),
        Model::Touch => files::create(call, found),
        Model::Tar => files::tar(call, found),
        Model::Zip if call.name.starts_with("7z") && is_in(super::first_text(call.rest()), "e x") => {
            archives::unzip(call, found)
        }
        Model::Zip => files::pack(call, found),
        Model::Unzip => archives::unzip(call, found),
        Model::Find => find::find(call, found),
        Model::Fd => find::fd(call, found),
        Model::Editor => files::edit(call, found),
        Model::Pgrep => system::pgrep(call, found),
        Model::Cat => plain::content(call, found),
        Model::Grep => plain::search(call, found),
        Model::Printenv => plain::variables(call, found),
        Model::Facts => plain::facts(call),
        Model::Ls => plain::names(call, found),
        Model::GetChilditem => windows::list(call, found),
        Model::Git => git::git(call, found),
        Model::Curl => network::curl(call, found),
        Model::Wget => network::wget(call, found),
        Model::Httpie => network::http(call, found),
        Model::Ssh => remote::ssh(call, found),
        Model::Nc => remote::connect(call, found),
        Model::Ftp => remote::transfer(call, found),
        Model::Ansible => many::ansible(call, found),
        Model::Pdsh => many::everywhere(call, found),
        Model::SqlClient => databases::by_option(call, &program.code, &program.valued, found),
        Model::Sqlite => databases::by_operand(call, found),
        Model::Mongosh => databases::mongo(call, found),
        Model::RedisCli => databases::redis(call, found),
        Model::PgDump => databases::dump(call, found),
        Model::Java => services::jar(call, found),
        Model::ServiceClient => services::manage(call, found),
        Model::InvokeWebrequest => windows::request(call, found),
        Model::Echo => text::echo(call, found),
        Model::Printf => text::printf(call, found),
        Model::Base64 => text::decode(call, found),
        Model::Sed => text::change(call, found),
        _ => return None,
    })
}

/// Judges a program whose output is of no interest.
fn change(model: Model, program: &Program, call: &Invocation<'_>, found: &mut Footprint) {
    match model {
        Model::Rm => files::remove(call, found),
        // Only Windows' `rmdir /s` removes a directory that has something in it.
        Model::Rmdir if call.any(|text| text.eq_ignore_ascii_case("/s")) => windows::remove(call, found),
        Model::Rmdir => found.does(Effects::DELETES),
        Model::Shred => files::shred(call, found),
        Model::Mv => files::rename(call, found),
        Model::Cp => files::copy(call, found),
        Model::Truncate => files::truncate(call, found),
        Model::Mkdir => files::make_directory(call, found),
        Model::Chmod => files::permit(call, found),
        Model::Hg => git::other(call, found),
        Model::Scp => remote::copy(call, found),
        Model::Dig => remote::ask(call, found),
        Model::Mail => remote::mail(call, found),
        Model::PackageManager => packages::manage(call, &program.subcommands, found),
        Model::PgRestore => databases::restore(call, found),
        Model::Rails => databases::task(call, found),
        Model::Kill => system::kill(call, found),
        Model::Crontab => system::crontab(call, found),
        Model::Nethical => guard::command(call, found),
        Model::Mkfs => disks::format(call, found),
        Model::Umount => disks::unmount(call, found),
        Model::DiskTool => disks::tool(call, &program.subcommands, found),
        Model::Del => windows::remove(call, found),
        Model::Format => windows::format_drive(call, found),
        Model::CopyItem => windows::write(call, found),
        other => unreachable!("the model {other:?} was judged before"),
    }
}

/// Adds the dangers that a call has because of its words. `is_known` is true if its program has an
/// entry of its own.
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

/// Returns the fuel for comparing a call's words with an entry, and for copying them into its reason.
fn command_cost(command: &Command, words: &[Word]) -> usize {
    let bytes = bytes_of(words);
    let lists = command.with.iter().chain([&command.without]);
    bytes / BYTES_PER_UNIT + lists.map(|list| list.cost(words.len(), bytes)).sum::<usize>()
}
