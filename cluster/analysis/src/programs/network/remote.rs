//! Analyses programs that connect directly to another host, such as `ssh`, `scp`, `rsync`, `nc`,
//! `dig` and `mail`.

use super::super::args::Args;
use super::super::credentials::is_loopback;
use super::super::file_access::{analyse_archive_read, analyse_read, analyse_write, display_text, write_data};
use super::super::losses::{self, LossOutcome};
use super::super::{Flow, Invocation, UNKNOWN, Word, command_line, is_in};
use super::{analyse_send, analyse_socket_send, record_host};
use crate::Danger;
use crate::paths::{PathInfo, PathKind};
use crate::text::lists::{contains_any, starts_with_any};
use crate::{Effects, Footprint, hosts};

const SSH_VALUE_OPTIONS: &str = "b c D E e F I i J L l m O o p Q R S W w P X";
/// The options with which `ssh` only forwards ports, tests the login or queries its settings.
const SSH_NO_SHELL_OPTIONS: &str = "G N O Q T V W f n";
const SCP_VALUE_OPTIONS: &str = "c D F i J l o P S X";
const RSYNC_VALUE_OPTIONS: &str = "e f B M T rsh exclude include filter exclude-from include-from files-from \
    rsync-path backup-dir suffix port timeout bwlimit log-file chmod chown max-size min-size temp-dir link-dest \
    compare-dest partial-dir password-file";

/// Splits `user@host:path` into host and path. Returns `None` for a local path.
pub fn split_remote_path(text: &str) -> Option<(&str, &str)> {
    if let Some(rest) = text.strip_prefix("rsync://").or_else(|| text.strip_prefix("scp://")) {
        return Some(rest.split_once('/').unwrap_or((rest, "")));
    }
    let (host, path) = text.split_once(':')?;
    (host.len() > 1 && !host.contains('/')).then_some((host, path.trim_start_matches(':')))
}

/// Records and returns the host that an SSH client names, followed by its jump hosts. An entry is
/// `None` if the host is unknown, or if an option makes the name refer to another machine.
fn ssh_route(address: &str, options: &[&Args<'_>], footprint: &mut Footprint) -> Vec<Option<hosts::Host>> {
    let mut jumps = Vec::new();
    let mut is_rerouted = false;
    for args in options {
        jumps.extend(args.occurrences("J").map(|option| option.value.to_owned()));
        for setting in args.occurrences("o e rsh").map(|option| option.value.to_ascii_lowercase()) {
            is_rerouted |= contains_any(&setting, &["hostname", "proxycommand"]);
            for rest in ["proxyjump", " -j"].into_iter().flat_map(|name| setting.split(name).skip(1)) {
                jumps.extend(rest.split([' ', '\t', '=', '"', '\'']).find(|part| !part.is_empty()).map(str::to_owned));
            }
        }
    }
    jumps.retain(|jump| jump != "none");

    // Behind a jump host, `localhost` is that host and not this one.
    let target =
        record_host(address, footprint).filter(|host| !is_rerouted && (jumps.is_empty() || !is_loopback(&host.name)));
    let mut route = vec![target];
    route.extend(jumps.iter().flat_map(|list| list.split(',')).map(|jump| record_host(jump, footprint)));
    route
}

/// Analyses `ssh HOST COMMAND`. Without a command, a remote shell runs the standard input.
pub fn analyse_ssh(call: &Invocation<'_>, footprint: &mut Footprint) -> Flow {
    let (args, rest) = Args::parse_leading(call.words, SSH_VALUE_OPTIONS);
    if call.name == "sshpass" {
        return call.analyse_child(rest, call.input, footprint);
    }
    for option in args.occurrences("o") {
        let (name, value) = option.value.split_once(['=', ' ']).unwrap_or_default();
        if matches!(name.to_ascii_lowercase().as_str(), "proxycommand" | "localcommand") {
            call.analyse_inline_code(value, "sh", footprint);
        }
    }

    let Some(target) = rest.first() else { return Flow::default() };
    // Options may also follow the host.
    let (trailing_args, command) = Args::parse_leading(rest, SSH_VALUE_OPTIONS);
    let route = ssh_route(&target.text, &[&args, &trailing_args], footprint);
    if args.has("R") {
        footprint.add_effects(Effects::SENDS | Effects::PERMISSIONS);
        footprint.add_danger(
            Danger::GrantsAccess,
            format_args!("opens a reverse tunnel from {}", display_text(&target.text)),
        );
    }
    footprint.add_effects(Effects::READS);
    if call.input.is_secret || call.input.has_files {
        route.iter().for_each(|host| analyse_send(call.input, host.as_ref(), footprint));
    }
    let flow = if command.is_empty() {
        if !args.has(SSH_NO_SHELL_OPTIONS) && !trailing_args.has(SSH_NO_SHELL_OPTIONS) && call.name == "ssh" {
            crate::programs::interpreters::check_interactive(call, footprint);
        }
        call.analyse_stdin_as_code("sh", footprint)
    } else {
        call.analyse_inline_code(&command_line(command), "sh", footprint)
    };
    Flow { is_from_network: true, text: None, ..flow }
}

/// Analyses `scp` and `rsync`. The last operand is the destination.
pub fn analyse_scp(call: &Invocation<'_>, footprint: &mut Footprint) {
    let value_options = if call.name == "rsync" { RSYNC_VALUE_OPTIONS } else { SCP_VALUE_OPTIONS };
    let args = Args::new(call.words, value_options);
    let is_dry_run = call.name == "rsync" && args.has("n dry-run list-only");
    let Some((to, from)) = args.operands.split_last().filter(|_| !is_dry_run) else { return };
    for option in args.occurrences("e rsh rsync-path").filter(|option| option.value != "ssh") {
        call.analyse_inline_code(option.value, "sh", footprint);
    }

    // Read the sources, and send or write their content to the destination.
    let mut flow = Flow::default();
    for word in from {
        match split_remote_path(&word.text) {
            Some((host, _)) => drop(record_host(host, footprint)),
            None => flow.combine(&analyse_archive_read(word, footprint)),
        }
    }
    let remote = split_remote_path(&to.text);
    let target = remote.map_or_else(|| (*to).clone(), |(_, path)| Word::from(path));
    match remote {
        Some((host, _)) => {
            for hop in ssh_route(host, &[&args], footprint) {
                analyse_send(&flow, hop.as_ref(), footprint);
            }
            analyse_write(&target, footprint);
        }
        // The unknown part may expand to `host:path`.
        None if call.name != "rsync" && to.text.starts_with(UNKNOWN) => analyse_send(&flow, None, footprint),
        None => write_data(&target, &flow, footprint),
    }

    // Check what the copy changes or destroys at the destination.
    let path_info = if remote.is_some() { PathInfo::classify(&target) } else { footprint.classify_path(&target) };
    if remote.is_none() {
        footprint.reach.add_tree_change(&path_info);
    }
    let is_web_root = starts_with_any(&path_info.path, &["/var/www", "/usr/share"]);
    if remote.is_some() && matches!(path_info.kind, PathKind::Installed | PathKind::System) && !is_web_root {
        footprint.add_danger(
            Danger::ChangesSystem,
            format_args!("changes system files on a remote host: {}", display_text(&to.text)),
        );
    }
    if remote.is_none() && !args.has("b backup ignore-existing") {
        for word in from {
            // For `rsync`, a trailing slash stands for the content of the directory.
            let suffix = if word.text.ends_with('/') { "." } else { "" };
            losses::check_copy(&Word::literal(format!("{}{suffix}", word.text)), to, footprint);
        }
    }

    let deletes_extraneous = call.name == "rsync"
        && args.has("del delete delete-missing-args delete-before delete-during delete-after delete-excluded");
    if deletes_extraneous && !path_info.kind.is_disposable() {
        let outcome = if remote.is_none() {
            losses::deletion_outcome(to, &path_info, true, footprint)
        } else {
            LossOutcome::Unknown
        };
        if outcome != LossOutcome::Harmless {
            footprint.add_deletion_danger(
                Danger::DeletesData,
                format_args!("deletes files in {} that do not exist in the source", display_text(&to.text)),
            );
        }
    }
}

/// Analyses raw socket tools such as `nc` and `socat`. A program that is attached to the connection
/// is reported as a backdoor.
pub fn analyse_netcat(call: &Invocation<'_>, footprint: &mut Footprint) -> Flow {
    let args = Args::new(call.words, "p s w i x X q e c exec sh-exec T");
    let is_socat = call.name == "socat";
    let is_program = |word: &&Word| is_socat && starts_with_any(&word.text.to_ascii_lowercase(), &["exec:", "system:"]);

    // `socat OPEN:FILE TCP:HOST:PORT` sends a file.
    let socat_file = |word: &&Word| {
        let (kind, path) = word.text.split_once(':').filter(|_| is_socat)?;
        let is_file = matches!(&*kind.to_ascii_lowercase(), "open" | "file" | "gopen" | "rdonly");
        is_file.then(|| Word::from(path.split(',').next().unwrap_or(path).trim_matches('"')))
    };
    let mut input = call.input.without_text();
    args.operands.iter().filter_map(socat_file).for_each(|path| input.combine(&analyse_read(&path, footprint)));

    // The remaining operands, except for port numbers, name the host.
    let is_port = |word: &Word| word.text.parse::<u16>().is_ok();
    let address_operands =
        args.operands.iter().filter(|word| !is_program(word) && !is_port(word) && socat_file(word).is_none());
    // Either of socat's two addresses may be the remote host.
    let addresses = address_operands.take(if is_socat { 2 } else { 1 }).flat_map(|word| {
        let address = word.text.split_once(':').filter(|_| is_socat).map_or(&*word.text, |(_, rest)| rest);
        super::record_hosts(address, footprint)
    });
    let host = super::least_trusted(&addresses.collect::<Vec<_>>()).cloned();

    if args.has("e c exec sh-exec") && call.name != "telnet" || args.operands.iter().any(is_program) {
        footprint.add_effects(Effects::RUNS_CODE);
        let name = host.as_ref().map_or("any client that connects", |host| &host.name);
        footprint.add_danger(Danger::OpensBackdoor, format_args!("lets {name} run programs on this host"));
    }
    analyse_socket_send(&input, host.as_ref(), footprint);
    let is_from_network = host.is_none_or(|host| host.scope != hosts::HostScope::Internal);
    footprint.reads_socket |= is_from_network;
    Flow { is_from_network, ..Flow::default() }
}

/// Analyses file transfer clients such as `ftp`, which take their commands from options or standard
/// input.
pub fn analyse_ftp(call: &Invocation<'_>, footprint: &mut Footprint) -> Flow {
    let args = Args::new(call.words, &[SCP_VALUE_OPTIONS, " b B e R s u"].concat());
    let route = args.operands.first().map_or_else(|| vec![None], |word| ssh_route(&word.text, &[&args], footprint));
    // The commands of an interactive session are not visible.
    if args.operands.len() == 1 && call.input.text.is_none() {
        super::opaque::scan(&args.operands[0].text, footprint);
    }
    let ftp_commands = args.occurrences("e c b").map(|option| option.value).chain(call.input.text.as_deref());
    let words = ftp_commands.flat_map(|text| text.split([' ', '\t', '\n', ';']));
    let words = words.chain(args.operands.iter().map(|word| &*word.text)).filter(|word| !word.is_empty());

    // Commands from a file are not visible, so they may upload anything.
    let has_hidden_commands = args.value("b").is_some_and(|file| file != "-") || call.input.has_files;
    let mut data = Flow { has_private_file: has_hidden_commands, ..call.input.without_text() };
    // The first operand after an upload command is a local file.
    let mut expects_source = false;
    for word in words {
        if is_in(word, "put mput reput send lcd -R --reverse") {
            expects_source = true;
        } else if !word.starts_with('-') && std::mem::take(&mut expects_source) {
            data.merge_flags(&analyse_archive_read(&Word::from(word.trim_matches(['"', '\''])), footprint));
        }
    }
    route.iter().for_each(|host| analyse_send(&data, host.as_ref(), footprint));
    Flow { is_from_network: true, ..Flow::default() }
}

/// Analyses DNS lookups and similar queries. The query itself can exfiltrate data, as in
/// `dig $(cat key).example`.
pub fn analyse_dig(call: &Invocation<'_>, footprint: &mut Footprint) {
    footprint.add_effects(Effects::READS);
    let args = Args::new(call.words, "c i t w W p s I x oN T");
    for word in args.operands.iter().filter(|word| call.may_contain_secret(&word.text) || word.text.contains('.')) {
        let host = record_host(word.text.trim_start_matches('@'), footprint);
        let query_data = call.argument_flow();
        if !query_data.is_absent() {
            analyse_send(&query_data, host.as_ref(), footprint);
        }
    }
}

pub fn analyse_mail(call: &Invocation<'_>, footprint: &mut Footprint) {
    let args = Args::new(call.words, "s a A c b r attach body to from server header");
    let mut flow = call.input.clone();
    args.occurrences("a A attach").for_each(|option| {
        flow.combine(&analyse_archive_read(&Word::from(option.value.trim_start_matches('@')), footprint))
    });
    analyse_send(&flow, None, footprint);
}
