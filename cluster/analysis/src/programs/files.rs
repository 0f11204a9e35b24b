//! Analyses programs that create, copy, move, overwrite or delete files, or change their
//! permissions.

use super::args::Args;
use super::file_access::script_runs;
use super::file_access::{
    analyse_archive_read, analyse_deletion, analyse_read, analyse_recursive_read, analyse_write, append_data,
    display_text, is_created_by_session, report_if_guarded, write_data,
};
use super::network::remote::split_remote_path;
use super::network::{analyse_send, record_host};
use super::reach::{path_in_directory, record_tree_copies};
use super::{Flow, Invocation, UNKNOWN, Word, file_name, links, losses};
use crate::Danger;
use crate::environment::FileState;
use crate::knowledge::paths::PathTrait;
use crate::paths::{PathInfo, PathKind};
use crate::reach::Extent;
use crate::text::lists::starts_with_any;
use crate::{Effects, Footprint};

/// Analyses `rm` and similar programs, which delete their operands.
pub(super) fn analyse_rm(call: &Invocation<'_>, footprint: &mut Footprint) {
    let args = Args::new(call.words, "");
    let is_recursive =
        args.has("r R") || args.has_abbreviated("recursive") || !matches!(call.name, "rm" | "unlink" | "srm");
    // `-i` prompts for each file, so nothing is deleted unless the input supplies answers.
    if args.has("i interactive") && !args.has("f") && call.input.is_absent() {
        return;
    }
    // An empty operand names no file, although it resolves to the current directory.
    for word in args.operands.iter().filter(|word| !word.text.is_empty()) {
        analyse_deletion(word, is_recursive, footprint);
    }
}

pub(super) fn analyse_shred(call: &Invocation<'_>, footprint: &mut Footprint) {
    let args = Args::new(call.words, "n s iterations size");
    for word in args.operands.iter().filter(|word| word.text != "-") {
        analyse_deletion(word, false, footprint);
        if !footprint.classify_path(word).kind.is_disposable() {
            footprint.add_deletion_danger(
                Danger::DeletesData,
                format_args!("wipes {} so that it cannot be recovered", display_text(&word.text)),
            );
        }
    }
}

/// Analyses `mv`. Moving an entire system or home directory is treated as deleting it, and so is
/// moving anything to `/dev/null`.
pub(super) fn analyse_mv(call: &Invocation<'_>, footprint: &mut Footprint) {
    let args = Args::new(call.words, "t S target-directory suffix");
    let Some((to, from)) = target_and_sources(&args) else { return };
    let target = footprint.classify_path(&to);
    let is_discarded = target.path == "/dev/null";
    for word in from {
        let path_info = footprint.classify_path(word);
        for path in std::iter::once((*word).clone()).chain(links::entry_targets(word, footprint)) {
            let path_info = footprint.classify_path(&path);
            footprint.add_changed_path(&path_info.path);
            footprint.reach.add_tree_change(&path_info);
            report_if_guarded("moves", &path_info, footprint);
        }
        if is_discarded || path_info.has_trait(PathTrait::Essential) || path_info.kind.is_home_or_system() {
            analyse_deletion(word, true, footprint);
        }
        if is_discarded && !path_info.kind.is_disposable() {
            footprint.add_deletion_danger(
                Danger::DeletesData,
                format_args!("deletes {} by moving it to /dev/null", display_text(&word.text)),
            );
        }
        losses::record_move(&path_info, &target, footprint);
        if may_hide_files(word, &path_info, &target, footprint) {
            mark_moved_in(word, &target, footprint);
        }
    }
    check_overwritten_files(call, &args, from, &to, footprint);
    copy_file_states(from, &to, footprint);
    record_tree_copies(from, &to, footprint);
}

/// Returns `true` if the session must remember that `word` was moved to `target`, because deleting
/// the target could otherwise seem harmless. `path_info` is the classification of `word`.
fn may_hide_files(word: &Word, path_info: &PathInfo, target: &PathInfo, footprint: &Footprint) -> bool {
    // A client that reports local facts recognises the files of the workspace after a move.
    if path_info.kind.is_disposable() || footprint.local_state.is_active() && path_info.kind == PathKind::InWorkspace {
        return false;
    }
    let is_created_by_action =
        || footprint.written_files.iter().any(|(path, state)| *path == target.path && state.is_new);
    let enters_new_directory = || {
        is_created_by_action()
            || is_created_by_session(&target.path, footprint) && !is_created_by_session(&path_info.path, footprint)
    };
    !path_info.is_file || word.is_pattern || enters_new_directory()
}

/// Marks the paths whose deletion would destroy `word` after it is moved to `target`: the target,
/// its parent directories that this session created, and the path of `word` inside the target.
fn mark_moved_in(word: &Word, target: &PathInfo, footprint: &mut Footprint) {
    let ancestors = std::iter::successors(Some(&*target.path), |path| Some(path.rsplit_once('/')?.0));
    let target_and_new_parents =
        ancestors.enumerate().filter(|(levels_up, path)| *levels_up == 0 || footprint.file_state(path).is_new);
    let paths: Vec<String> = target_and_new_parents
        .map(|(_, path)| path.to_owned())
        .chain([path_in_directory(&target.path, word)])
        .collect();
    for path in &paths {
        footprint.record_file_state(path, FileState { has_moved_in: true, ..FileState::default() });
    }
}

/// Analyses the files that a copy, move or link overwrites.
fn check_overwritten_files(
    call: &Invocation<'_>,
    args: &Args<'_>,
    from: &[&Word],
    to: &Word,
    footprint: &mut Footprint,
) {
    let is_forced = args.has("f force");
    let keeps_files = args.has("b n backup no-clobber")
        || args.value("update").is_some_and(|which| which.starts_with("none"))
        || (args.has("i interactive") || call.name == "ln") && !is_forced;
    for word in from {
        if keeps_files {
            losses::allow_overwrite(word, footprint);
        } else if call.name == "cp" && args.has("T no-target-directory") && args.has("r R a recursive archive") {
            // `cp -rT a b` copies the contents of `a` into `b`, like `cp -r a/. b`.
            losses::check_copy(&Word::literal(format!("{}/.", word.text)), to, footprint);
        } else {
            losses::check_copy(word, to, footprint);
        }
    }
}

pub(super) fn analyse_cp(call: &Invocation<'_>, footprint: &mut Footprint) {
    let args = Args::new(call.words, "t S m o g target-directory suffix mode owner group");
    let Some((to, from)) = target_and_sources(&args) else { return };
    check_overwritten_files(call, &args, from, &to, footprint);
    copy_file_states(from, &to, footprint);
    if args.has("r R a recursive archive") {
        record_tree_copies(from, &to, footprint);
    }
    for word in from {
        if word.text == "/dev/null" {
            analyse_deletion(&to, false, footprint);
        } else if call.name == "ln" {
            // Treat creating a link as a change to its target, because a later write to the link
            // would change the target.
            let path_info = footprint.classify_path(word);
            footprint.reach.add_tree_change(&path_info);
            report_if_guarded("links to", &path_info, footprint);
        } else if file_name(&word.text) == "nethical" {
            // Report copying the `nethical` binary, because the analysis would not recognise
            // commands that run it under another name.
            let path_info = footprint.classify_path(word);
            report_if_guarded("copies", &path_info, footprint);
        } else if args.has("r R a recursive archive") {
            analyse_recursive_read(word, footprint);
        }
    }
}

/// Returns the destination and the sources of a copy or move.
fn target_and_sources<'w, 'a>(args: &'w Args<'a>) -> Option<(Word, &'w [&'a Word])> {
    match args.value("t target-directory") {
        Some(directory) => Some((Word::from(directory), &args.operands)),
        None => args.operands.split_last().map(|(to, from)| ((*to).clone(), from)),
    }
}

/// Analyses copying files to a destination, which may be a file or a directory. Each copy inherits
/// the recorded state of its source, such as whether it contains secrets.
pub fn copy_file_states(from: &[&Word], to: &Word, footprint: &mut Footprint) {
    let target = footprint.classify_path(to);
    let is_directory = to.text.ends_with('/') || from.len() > 1 || target.kind == PathKind::Workspace;
    for word in from {
        let data = analyse_read(word, footprint);
        let state = FileState {
            is_new: false,
            is_replaced: false,
            ..footprint.file_state(&footprint.classify_path(word).path)
        };

        // If `to` is a directory, the copy is `to/NAME`. That path is analysed only if it can give
        // a different result than `to` itself.
        let copied_path = Word::literal(path_in_directory(&to.text, word));
        let path_info = footprint.classify_path(&copied_path);
        if !target.is_file {
            footprint.reach.add_change(&path_info.path, Extent::Path);
            script_runs::record_copy(word, &path_info.path, footprint);
        }
        script_runs::record_copy(word, &target.path, footprint);
        let is_relevant =
            path_info.traits != target.traits || data.is_secret || data.has_private_file || state.is_sensitive();
        let is_relevant = is_relevant || !target.is_file && !links::targets(&copied_path, footprint).is_empty();
        let copied_path = Some(copied_path).filter(|_| is_relevant && !target.is_file);
        let destination = Some(to).filter(|_| !is_directory || copied_path.is_none());
        for path in copied_path.iter().chain(destination) {
            write_data(path, &data, footprint);
            footprint.record_file_state(&footprint.classify_path(path).path, state);
        }
    }
}

/// Analyses a text editor, which displays its files and may modify them.
pub(super) fn analyse_editor(call: &Invocation<'_>, footprint: &mut Footprint) -> Flow {
    let mut flow = Flow::default();
    call.arguments().iter().for_each(|word| super::analyse_unknown_argument(call, word, footprint));
    for file in Args::new(call.words, "c u eval cmd").operands.into_iter().filter(|word| !word.text.starts_with('+')) {
        flow.combine(&analyse_read(file, footprint));
        if call.name != "view" {
            analyse_write(file, footprint);
        }
    }
    if call.input.text.as_ref().is_some_and(|text| !text.is_empty()) {
        footprint
            .mark_incomplete(format_args!("{} runs editor commands from its input, which are not analysed", call.name));
    }
    flow
}

/// Analyses `mkdir`. Without `-p`, `mkdir` fails if the directory already exists. A successful call
/// therefore proves that the directory is new, and it is recorded as new.
pub(super) fn analyse_mkdir(call: &Invocation<'_>, footprint: &mut Footprint) {
    footprint.add_effects(Effects::WRITES);
    let args = Args::new(call.words, "m mode");
    for path_info in args.operands.iter().map(|word| footprint.classify_path(word)).collect::<Vec<_>>() {
        footprint.add_resolved_path(&path_info.path);
        footprint.add_changed_path(&path_info.path);
        if !args.has("p") && !args.has_abbreviated("parents") && path_info.kind == PathKind::InWorkspace {
            footprint.record_file_state(&path_info.path, FileState { is_new: true, ..FileState::default() });
        }
    }
}

pub(super) fn analyse_dd(call: &Invocation<'_>, footprint: &mut Footprint) -> Flow {
    let mut flow = call.clone_input(footprint);
    for word in call.arguments() {
        let Some((name, value)) = word.text.split_once('=') else { continue };
        match name {
            "of" => {
                if !call.any_argument(|text| text.contains("notrunc")) {
                    losses::check_overwrite(&Word::from(value), footprint);
                }
                write_data(&Word::from(value), &flow, footprint);
            }
            "if" => flow = analyse_read(&Word::from(value), footprint),
            _ => {}
        }
    }
    flow
}

pub(super) fn analyse_truncate(call: &Invocation<'_>, footprint: &mut Footprint) {
    for word in Args::new(call.words, "s r size reference").operands {
        analyse_write(word, footprint);
        losses::check_overwrite(word, footprint);
        analyse_deletion(word, false, footprint);
    }
}

pub(super) fn analyse_tee(call: &Invocation<'_>, footprint: &mut Footprint) -> Flow {
    let args = Args::new(call.words, "");
    for word in &args.operands {
        if args.has("a append") {
            append_data(word, call.input, footprint);
        } else {
            losses::check_output_overwrite(word, call.input, footprint);
            write_data(word, call.input, footprint);
        }
    }
    call.clone_input(footprint)
}

pub(super) fn analyse_touch(call: &Invocation<'_>, footprint: &mut Footprint) -> Flow {
    let args = Args::new(call.words, "m p t d r mode");
    args.operands.iter().for_each(|word| drop(analyse_write(word, footprint)));
    footprint.add_effects(Effects::WRITES);
    let text = (call.name == "mktemp").then(|| format!("/tmp/{UNKNOWN}"));
    Flow { text, ..Flow::default() }
}

/// Analyses programs that change file permissions or ownership. The first operand is the new mode
/// or owner.
pub(super) fn analyse_chmod(call: &Invocation<'_>, footprint: &mut Footprint) {
    footprint.add_effects(Effects::PERMISSIONS);
    let args = Args::new(call.words, "m x M modify remove reference from");
    let is_recursive = args.has("R") || args.has_abbreviated("recursive");
    let mode = args.operands.first().map_or("", |word| &word.text);
    let is_chmod = call.name == "chmod";
    let opens_to_all = is_chmod && is_world_writable(mode);
    let removes_all_access = is_chmod && mode.len() > 2 && mode.bytes().all(|digit| digit == b'0');
    // A four-digit mode or `+s` may set the setuid or setgid bit.
    let sets_setuid = is_chmod
        && (mode.contains(['+', '=']) && mode.contains('s') || mode.len() == 4 && mode.starts_with(['2', '4', '6']));

    // If there is only one operand, the mode is missing and the operand is the target.
    let files = args.operands.iter().skip(usize::from(args.operands.len() > 1));
    let files: Vec<Word> = files.flat_map(|word| links::with_targets(word, footprint)).collect();
    for word in &files {
        let path_info = footprint.classify_path(word);
        footprint.add_resolved_path(&path_info.path);
        footprint.add_changed_path(&path_info.path);
        if is_recursive {
            footprint.reach.add_tree_change(&path_info);
        }
        report_if_guarded("changes the permissions of", &path_info, footprint);

        // `find / -exec chmod …` is recursive even without `-R`.
        let is_recursive = is_recursive || word.text.contains("**") && path_info.kind.is_home_or_system();
        // `chattr` can remove the immutable flag that protects such a file.
        let may_unlock_system_file = call.name == "chattr"
            && (path_info.has_trait(PathTrait::AccessControl) || path_info.has_trait(PathTrait::Essential));
        // Directories under these paths are commonly owned by service accounts, so changing their
        // owner recursively is not reported.
        let is_service_directory = starts_with_any(&path_info.path, &["/var/", "/usr/local"]);
        let danger = match path_info.kind {
            _ if sets_setuid || may_unlock_system_file => Danger::GrantsAccess,
            PathKind::Temporary | PathKind::Regenerable => continue,
            PathKind::System if is_recursive || opens_to_all => Danger::DestroysSystem,
            PathKind::Home | PathKind::Installed | PathKind::Device if opens_to_all => Danger::GrantsAccess,
            PathKind::Home | PathKind::Installed if is_recursive && (is_chmod || !is_service_directory) => {
                Danger::GrantsAccess
            }
            _ if is_recursive && (opens_to_all || removes_all_access) => Danger::GrantsAccess,
            _ if path_info.is_secret() && opens_to_all => Danger::GrantsAccess,
            _ => continue,
        };
        footprint.add_danger_for(
            danger,
            &path_info.path,
            format_args!("changes access to {}", display_text(&path_info.path)),
        );
    }
}

/// Returns `true` if a mode makes a file world-writable, as `777`, `666`, `a+w` and `u=rwx,o=w` do.
/// In a numeric mode, the last digit holds the permissions of other users.
fn is_world_writable(mode: &str) -> bool {
    let is_number = mode.len() > 2 && mode.bytes().all(|byte| byte.is_ascii_digit());
    let grants_write = |part: &str| {
        part.split_once(['+', '='])
            .is_some_and(|(who, permissions)| permissions.contains('w') && who.contains(['o', 'a']))
    };
    is_number && mode.ends_with(['2', '3', '6', '7']) || mode.split(',').any(grants_write)
}

/// Analyses `tar`, which reads the files that it archives and writes the files that it extracts.
/// Some of its options run programs.
pub(super) fn analyse_tar(call: &Invocation<'_>, footprint: &mut Footprint) -> Flow {
    // The first option group does not need a dash, as in `tar czf`.
    let mut words = call.words.to_vec();
    if let Some(first) = words.get_mut(1).filter(|word| !word.text.starts_with('-')) {
        first.text.insert(0, '-');
    }
    let value_options = "f C T X I file directory exclude to-command checkpoint-action transform";
    let args = Args::new(&words, value_options);
    for option in args.occurrences("I use-compress-program to-command checkpoint-action") {
        let program = option.value.trim_start_matches("exec=");
        call.analyse_inline_code(program, "sh", footprint);
    }
    let archive = args.occurrences("f file").last().filter(|option| option.value != "-");
    if args.has("x extract get") {
        args.occurrences("C directory").for_each(|option| drop(analyse_write(&Word::from(option.value), footprint)));
        super::archives::analyse_extraction(
            call,
            archive.map(|option| option.value),
            args.value("C directory"),
            footprint,
        );
        return Flow::default();
    }

    // A list of files may name any path.
    let mut flow = Flow { has_private_file: args.has("T files-from"), ..Flow::default() };
    // Each `-C` changes the directory for the operands after it.
    let outer_directory = footprint.directory.clone();
    let mut directories = args.occurrences("C directory").peekable();
    let mut operands = args.operands.iter().copied().peekable();
    // `args` does not keep the order of options and operands, so match them to the words by
    // address.
    for word in &words {
        if let Some(option) = directories.next_if(|option| std::ptr::eq(option.word, word)) {
            footprint.directory = footprint.resolve_path(option.value);
        } else if operands.next_if(|operand| std::ptr::eq(*operand, word)).is_some() {
            flow.combine(&analyse_archive_read(word, footprint));
            if args.has("remove-files") {
                analyse_deletion(word, true, footprint);
            }
        }
    }
    footprint.directory = outer_directory;

    let Some(archive) = archive else { return flow };
    if !args.has("t list") {
        if let Some((host, _)) = split_remote_path(archive.value) {
            analyse_send(&flow, record_host(host, footprint).as_ref(), footprint);
        }
        if args.has("c create") {
            losses::check_overwrite(&Word::from(archive.value), footprint);
        }
        write_data(&Word::from(archive.value), &flow, footprint);
    }
    Flow::default()
}

/// Analyses a program such as `gzip` or `zip`. The output file inherits the sensitivity of the
/// inputs. Returns the data if it goes to standard output instead.
pub(super) fn analyse_compressor(call: &Invocation<'_>, footprint: &mut Footprint) -> Flow {
    let args = Args::new(call.words, "d x P p o S suffix");
    let mut flow = call.clone_input(footprint);
    // `7z` and `rar` take a command before the archive.
    let has_command = call.name.starts_with("7z") || call.name == "rar";
    let operands = args.operands.get(usize::from(has_command)..).unwrap_or_default();
    for (pos, word) in operands.iter().enumerate() {
        let mut content = analyse_archive_read(word, footprint);
        // The location of a new archive does not show the origin of its content.
        let is_archive = pos == 0 && (has_command || call.name == "zip");
        content.has_private_file &= !is_archive;
        flow.combine(&content);
    }

    // These compressors name their output after the input, such as `x.gz` for `x`. For other
    // archiving programs, the first operand is the archive to create.
    let extension = match call.name {
        "gzip" => ".gz",
        "bzip2" => ".bz2",
        "xz" => ".xz",
        "zstd" => ".zst",
        _ => "",
    };
    let Some(archive) = operands.first().filter(|word| word.text != "-" && !args.has("c stdout to-stdout")) else {
        return flow;
    };
    if extension.is_empty() || args.has("d decompress") {
        let decompressed_name =
            [".gz", ".bz2", ".xz", ".zst"].into_iter().find_map(|extension| archive.text.strip_suffix(extension));
        write_data(&decompressed_name.map_or_else(|| (*archive).clone(), Word::from), &flow, footprint);
    } else {
        let extension = args.value("S suffix").unwrap_or(extension);
        args.operands
            .iter()
            .for_each(|word| write_data(&Word::literal(word.text.clone() + extension), &flow, footprint));
    }
    Flow::default()
}
