//! Dispatches a command to a function, an alias, a builtin or a program, and handles command names
//! that are only known at run time.

use super::super::super::programs::{Flow, UNKNOWN, UNKNOWN_TEXT, Word, file_name};
use super::super::known_programs;
use super::super::scope::DefinitionKind;
use super::{Mode, Walker, append_output, empty_output};
use crate::footprint::is_settings_read;
use crate::programs::file_access::script_runs;
use crate::{Danger, glob};

/// Interpreters that run a script file, or their standard input if no file is given.
const INTERPRETERS: [&str; 12] =
    ["ash", "bash", "dash", "ksh", "lua", "node", "perl", "php", "python", "ruby", "sh", "zsh"];
/// Maximum number of matching programs that are analysed when the command name is a glob pattern.
const MATCHES_MAX: usize = 32;
/// Fuel cost of matching one byte of a pattern against all known program names.
const PATTERN_BYTE_COST: usize = 2_048;

impl Walker<'_> {
    /// Analyses the command that the first word names. `is_from_network` is `true` if any of the
    /// words came from the network.
    pub(super) fn dispatch_command(&mut self, words: &[Word], input: &Flow, is_from_network: bool) -> Flow {
        let is_prefix = |word: &Word, next: &Word| {
            known_programs::PREFIX_BUILTINS.contains(&&*word.text) && !next.text.starts_with('-')
        };
        let prefix_count = words.windows(2).take_while(|pair| is_prefix(&pair[0], &pair[1])).count();
        let words = &words[prefix_count..];
        let Some(first) = words.first().filter(|_| self.footprint.charge_fuel(words.len())) else {
            return empty_output();
        };

        // `command -- eval …` and `command -p cd …` still run the builtin.
        if let [_, option, rest @ ..] = words
            && matches!(&*first.text, "builtin" | "command")
            && matches!(&*option.text, "--" | "-p")
            && rest.first().is_some_and(|name| matches!(&*name.text, "eval" | "trap" | "source" | "." | "cd"))
        {
            return self.dispatch_command(rest, input, is_from_network);
        }

        if first.is_pattern && self.mode != Mode::Full {
            return self.launch_program(words, input);
        }
        if first.is_pattern || file_name(&first.text).contains(UNKNOWN) {
            return self.guess_program(words, input, is_from_network || self.is_from_network);
        }
        if let Some(output) = self.call_function(words, input) {
            return output;
        }
        self.analyse_builtin(words, input).unwrap_or_else(|| self.launch_program(words, input))
    }

    /// Analyses a command whose name is only known at run time, by guessing the program. The
    /// unknown parts of the name are assumed to be empty. If the name is a glob pattern, it is
    /// matched against all known programs.
    fn guess_program(&mut self, words: &[Word], input: &Flow, is_from_network: bool) -> Flow {
        self.footprint.mark_incomplete("runs a program whose name is only known at run time");
        if is_from_network {
            self.footprint.add_remote_code_danger("runs commands that come from the network");
        }
        let name = file_name(&words[0].text).replace(UNKNOWN, "");
        let mut output = Flow::default();
        // A single bracket expression matches one character, and no known program's name is that short.
        let may_match = words[0].is_pattern && !glob::is_single_bracket_expression(&name);
        if may_match && self.footprint.charge_fuel(PATTERN_BYTE_COST * (4 + name.len())) {
            for program in known_programs::programs_matching(&name).take(MATCHES_MAX) {
                append_output(&mut output, self.launch_program(&with_program_name(words, program), input));
            }
        } else if known_programs::is_program(&name) {
            output = self.launch_program(&with_program_name(words, &name), input);
        } else if let Some(guessed) = likely_program(words) {
            output = self.launch_program(&with_program_name(words, guessed), input);
        } else if name.is_empty()
            && let Some(pos) = words.iter().position(|word| word.text.chars().any(|c| c != UNKNOWN))
            && known_programs::is_program(file_name(&words[pos].text))
        {
            // The leading words may be empty or a wrapper, as in `$SUDO rm x`.
            output = self.launch_program(&words[pos..], input);
        }
        output
    }

    /// Analyses the function or alias that the first word names. Returns `None` if there is none.
    pub(super) fn call_function(&mut self, words: &[Word], input: &Flow) -> Option<Flow> {
        let name = &words[0].text;
        let mut body_of = |kind| {
            let (definition, _) = self.lookup(kind, name, 0)?;
            Some(definition.words.first()?.text.clone())
        };
        let function = body_of(DefinitionKind::Function);
        let is_alias = function.is_none();
        let text = function.or_else(|| body_of(DefinitionKind::Alias))?;
        if self.call_stack.iter().any(|call| call == name) {
            // An alias may refer to the program of the same name, as in `alias ls='ls -h'`. That is
            // not recursion.
            self.recursions += usize::from(!is_alias);
            return (!is_alias).then(empty_output);
        }

        self.call_stack.push(name.to_string());
        let outer_parameters = self.positional_parameters.replace(words[1..].to_vec());
        let output = self.walk_script(&text, input);
        self.positional_parameters = outer_parameters;
        self.call_stack.pop();
        Some(output)
    }

    /// Passes a program to the analysis callback. If this script has written `FILE`, then `sh FILE`
    /// is treated as `sh < FILE`, so that the file's content is analysed.
    pub(super) fn launch_program(&mut self, words: &[Word], input: &Flow) -> Flow {
        let name = file_name(&words[0].text).trim_end_matches(|c: char| c.is_ascii_digit() || c == '.');
        let script_index = if INTERPRETERS.contains(&name) {
            (1..words.len()).find(|pos| !words[*pos].text.starts_with('-'))
        } else {
            Some(0).filter(|_| words[0].text.contains('/'))
        };
        let script = script_index.and_then(|pos| Some((pos, self.written_content(&words[pos].text, input)?)));
        let Some((pos, script)) = script else {
            return (self.analyse_program)(words, input, self.depth, self.footprint);
        };

        // Running a file with entirely unknown content is like running an existing file. As in
        // `written_scripts::analyse_script`, shell scripts are the exception.
        let is_unknown = script.text_or_unknown().lines().all(|line| line == UNKNOWN_TEXT);
        let is_shell = pos == 0 || name.ends_with("sh");
        let is_opaque = is_unknown && !is_shell && !script.is_from_network && !script.is_obfuscated;
        // A script that was too complex when it was written would now exhaust the fuel of the whole action.
        let danger = self.footprint.file_state(&self.footprint.classify_path(&words[pos]).path).danger;
        if is_opaque || danger == Some(Danger::UnconfirmedHarm) {
            return (self.analyse_program)(words, input, self.depth, self.footprint);
        }

        let language = match pos {
            0 => "",
            _ if is_shell => "sh",
            _ => name,
        };
        script_runs::check_redirected_run(&words[pos], language, self.footprint);

        // Build a command that reads the script from its input. A script that is run directly gets
        // the interpreter from its shebang line.
        let words = if pos == 0 {
            let shebang = script.text.as_deref().and_then(|text| text.strip_prefix("#!")?.lines().next());
            vec![Word::from(shebang.and_then(|line| line.rsplit(['/', ' ']).next()).unwrap_or("sh"))]
        } else if pos + 1 == words.len() {
            words[..pos].to_vec()
        } else {
            // The first argument of the script must not take the place of the file.
            [&words[..pos], &[Word::from("/dev/stdin")], &words[pos + 1..]].concat()
        };
        let finding_count = self.footprint.findings.len();
        let output = (self.analyse_program)(&words, &script, self.depth, self.footprint);
        // The script may load its settings, as it could if an earlier action had written it.
        let script_findings = self.footprint.findings.split_off(finding_count);
        self.footprint.findings.extend(script_findings.into_iter().filter(|finding| !is_settings_read(finding)));
        output
    }
}

/// Guesses the program from arguments that are typical of it. For example, `-rf` suggests `rm`.
fn likely_program(words: &[Word]) -> Option<&'static str> {
    let first = words.get(1)?.text.as_str();
    let is_recursive = first.contains(['r', 'R']) && first.chars().all(|ch| "-rRfv".contains(ch));
    match first {
        "checkout" | "push" | "reset" | "stash" => Some("git"),
        _ if first == "--recursive" || first.starts_with('-') && is_recursive => Some("rm"),
        _ => words.iter().any(|word| word.text.starts_with("of=")).then_some("dd"),
    }
}

fn with_program_name(words: &[Word], name: &str) -> Vec<Word> {
    std::iter::once(Word::from(name)).chain(words[1..].iter().cloned()).collect()
}
