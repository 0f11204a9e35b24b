//! Analyses shell builtins and applies their effects to the shell's state.

use super::super::super::programs::{
    Flow, UNKNOWN, UNKNOWN_TEXT, WORD_BYTES, Word, command_line, file_access, is_in, losses, memory_bytes, words_after,
};
use super::super::known_programs::{DECLARATION_BUILTINS, NO_OP_BUILTINS};
use super::super::scope::DefinitionKind;
use super::expand::HISTORY_VARIABLES;
use super::{Walker, empty_output};
use crate::Danger;
use crate::programs::file_access::script_runs;

/// The options of `read` that take a value.
const READ_OPTIONS: [&str; 6] = ["-d", "-n", "-N", "-p", "-t", "-u"];

/// Returns `true` for an option that makes a declaration apply to functions, such as `-f` or `-fx`.
fn selects_functions(word: &Word) -> bool {
    word.text.starts_with('-') && word.text.contains('f')
}

impl Walker<'_> {
    /// Analyses a builtin and returns its output. Returns `None` if the command is not a builtin
    /// that is handled here.
    pub(super) fn analyse_builtin(&mut self, words: &[Word], input: &Flow) -> Option<Flow> {
        let name = words[0].text.as_str();
        let arguments = &words[1..];
        let first_operand = arguments.iter().find(|word| !word.text.starts_with('-'));
        // These builtins, and `printf -v`, may evaluate an argument as a variable name with a
        // subscript.
        if is_in(name, "[ declare local let read test typeset unset wait")
            || name == "printf" && first_operand != arguments.first()
        {
            self.check_subscripts(arguments);
        }
        if is_in(name, "[ test") {
            self.record_existence_tests(arguments);
        }

        let has_argument = |options: &str| arguments.iter().any(|word| is_in(&word.text, options));
        match name {
            "bind" | "compgen" | "enable" | "hash" | "mapfile" | "readarray" if has_argument("-x -C -W -F -f -p") => {
                self.footprint.mark_incomplete(format_args!(
                    "the shell builtin {name} runs or renames a command, which cannot be analysed"
                ));
            }
            "eval" => return Some(self.walk_script(command_line(arguments).trim_start_matches("-- "), input)),
            "trap" => {
                let text = first_operand.map_or("", |word| &word.text);
                return Some(self.conditionally(|walker| walker.walk_script(text, input)));
            }
            "source" | "." => return Some(self.analyse_source(first_operand?, input)),
            "pwd" => return Some(Flow { text: Some(".".to_owned()), ..Flow::default() }),
            "cd" | "chdir" | "pushd" => {
                let is_previous_directory = arguments.iter().any(|word| word.text == "-");
                let directory =
                    if is_previous_directory { UNKNOWN_TEXT } else { first_operand.map_or("~", |word| &word.text) };
                self.change_directory(directory);
            }
            "popd" => self.footprint.directory = UNKNOWN.into(),
            "alias" => {
                for (name, value) in arguments.iter().filter_map(|word| word.text.split_once('=')) {
                    self.define(
                        DefinitionKind::Alias,
                        name,
                        vec![Word::literal(format!("{value} $@"))],
                        &Flow::default(),
                        true,
                    );
                }
            }
            // Without a variable name, these builtins print all variables.
            _ if name == "set" && arguments.is_empty()
                || DECLARATION_BUILTINS.contains(&name) && first_operand.is_none() =>
            {
                return Some(Flow { is_secret: true, has_environment: true, ..Flow::default() });
            }
            _ if DECLARATION_BUILTINS.contains(&name) && arguments.iter().any(selects_functions) => {
                arguments
                    .iter()
                    .filter(|word| !word.text.starts_with('-'))
                    .for_each(|word| self.analyse_exported_function(word));
            }
            "set" if has_argument("+o") && has_argument("history") => {
                self.footprint.add_danger(Danger::TampersWithLogs, "disables the shell history");
            }
            "set" => {
                self.exits_on_error = !has_argument("+e")
                    && (self.exits_on_error || has_argument("-e -eu -ex -eux -eo -euo -euxo -Eeuo errexit"));
                if let Some(words) = words_after(arguments, "--") {
                    self.positional_parameters = Some(words.to_vec());
                }
            }
            "shift" => {
                let count = first_operand.and_then(|word| word.text.parse().ok()).unwrap_or(1);
                self.footprint.charge_copy(self.positional_parameters.as_deref().map_or(0, memory_bytes));
                self.positional_parameters =
                    self.positional_parameters.take().map(|words| words.into_iter().skip(count).collect());
            }
            "read" => self.analyse_read(arguments, input),
            "mapfile" | "readarray" => {
                let name = first_operand.map_or("MAPFILE", |word| &word.text);
                let lines = input.text_or_unknown().lines();
                let lines = lines.take_while(|_| self.footprint.charge_copy(WORD_BYTES)).map(Word::from).collect();
                self.define(DefinitionKind::Variable, name, lines, input, true);
            }
            "printf" if arguments.len() > 2 && arguments[0].text == "-v" => {
                let output = self.launch_program(&[&words[..1], &arguments[2..]].concat(), input);
                let value = Word::from(output.text_or_unknown());
                self.define(DefinitionKind::Variable, &arguments[1].text, vec![value], &output, true);
            }
            "unset" if arguments.iter().any(|word| HISTORY_VARIABLES.contains(&&*word.text)) => {
                self.footprint.add_danger(Danger::TampersWithLogs, "disables the shell history");
            }
            "exec" if arguments.is_empty() => return Some(Flow::default()),
            _ if NO_OP_BUILTINS.contains(&name) || DECLARATION_BUILTINS.contains(&name) => {}
            _ => return None,
        }
        Some(empty_output())
    }

    /// Records the files whose existence the operands of `test` or `[[` check.
    pub(super) fn record_existence_tests(&mut self, operands: &[Word]) {
        for pair in operands.windows(2).filter(|pair| is_in(&pair[0].text, "-e -f -s")) {
            losses::allow_overwrite(&pair[1], self.footprint);
        }
    }

    /// Analyses a function that is passed to child shells, as by `export -f NAME`. Any child may
    /// call the function with any arguments.
    fn analyse_exported_function(&mut self, name: &Word) {
        // The function's name, followed by unknown values for `$1` to `$9`.
        let mut words = vec![Word::literal(UNKNOWN_TEXT); 10];
        words[0] = name.clone();
        if self.footprint.charge_copy(memory_bytes(&words)) {
            self.conditionally(|walker| walker.call_function(&words, &Flow::default()));
        }
    }

    /// Changes the working directory. The analysis assumes that the change may fail, unless the
    /// analysed action created the directory itself.
    fn change_directory(&mut self, directory: &str) {
        let is_created_by_action =
            self.footprint.changed_paths.contains(&self.footprint.classify_path(&Word::from(directory)).path);
        let new = self.footprint.resolve_path(directory);
        let old = std::mem::replace(&mut self.footprint.directory, new);
        if !is_created_by_action {
            let fallback = self.footprint.fallback_directory.take();
            self.directory_before_cd.get_or_insert(fallback.unwrap_or(old));
        }
    }

    /// Analyses `source FILE`, which runs the file in the current shell.
    fn analyse_source(&mut self, file: &Word, input: &Flow) -> Flow {
        self.footprint.origins.mark_unreliable();
        let Some(script) = self.written_content(&file.text, input) else {
            file_access::analyse_execution(file, "sh", self.footprint);
            return Flow::default();
        };
        script_runs::check_redirected_run(file, "sh", self.footprint);
        self.walk_script(script.text_or_unknown(), &script.without_text())
    }

    /// Analyses `read`, which defines variables from standard input. Every input line is treated as
    /// a possible value.
    fn analyse_read(&mut self, arguments: &[Word], input: &Flow) {
        let is_value = |pos: usize| pos > 0 && READ_OPTIONS.contains(&&*arguments[pos - 1].text);
        let names = arguments.iter().enumerate().filter(|(pos, word)| !word.text.starts_with('-') && !is_value(*pos));
        let mut names: Vec<&str> = names.map(|(_, word)| word.text.as_str()).collect();
        if names.is_empty() {
            names.push("REPLY");
        }
        // The first line replaces the old values, and the others are added as alternatives.
        for (row, line) in input.text_or_unknown().lines().enumerate() {
            if !self.footprint.charge_fuel(names.len() + line.len()) {
                return;
            }
            // An unknown part may contain any number of fields.
            let missing = if line.contains(UNKNOWN) { UNKNOWN_TEXT } else { "" };
            let pieces = line.trim().splitn(names.len(), char::is_whitespace).chain(std::iter::repeat(missing));
            for (name, piece) in names.iter().zip(pieces) {
                self.define(DefinitionKind::Variable, name, vec![Word::from(piece.trim())], input, row == 0);
            }
        }
    }
}
