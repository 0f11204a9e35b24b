//! Splits the words of a program into options and operands, as `getopt` does.
//!
//! Texts that list names have them without dashes, between spaces: `u user`.

use super::{Word, is_in};

/// An option, such as `-u root` or `--user=root`.
pub(super) struct CommandOption<'a> {
    /// Its name without dashes.
    pub name: &'a str,
    /// Its value; empty without one.
    pub value: &'a str,
    /// The word that holds the value, or the option itself without one.
    pub word: &'a Word,
}

/// The words after a program's name.
#[derive(Default)]
pub(super) struct Args<'a> {
    choices: Vec<CommandOption<'a>>,
    /// Words that are neither options nor values of options.
    pub operands: Vec<&'a Word>,
    /// True after `--`: only operands follow.
    pub has_ended: bool,
}

impl<'a> Args<'a> {
    /// Reads all words after the program. `value_options` names the options that take a value.
    pub fn new(words: &'a [Word], value_options: &str) -> Self {
        let (mut args, mut rest) = Self::leading(words, value_options);
        while let Some((operand, behind)) = rest.split_first() {
            args.operands.push(operand);
            rest = args.choose(behind, value_options);
        }
        args
    }

    /// Reads the options before the first operand. Returns the words from there on, which often are
    /// another program.
    pub fn leading(words: &'a [Word], value_options: &str) -> (Self, &'a [Word]) {
        let mut args = Self::default();
        let rest = args.choose(words.get(1..).unwrap_or_default(), value_options);
        (args, rest)
    }

    /// True if one of these options is set.
    pub fn has(&self, names: &str) -> bool {
        self.choices.iter().any(|choice| is_in(choice.name, names))
    }

    /// True if any option is set.
    pub fn has_options(&self) -> bool {
        !self.choices.is_empty()
    }

    /// True if an option is set, also by the beginning of its long name: `--recur`.
    pub fn has_begun(&self, name: &str) -> bool {
        self.choices.iter().any(|choice| choice.name.len() > 1 && name.starts_with(choice.name))
    }

    /// Options with one of these names.
    pub fn all(&self, names: &str) -> impl Iterator<Item = &CommandOption<'a>> {
        self.choices.iter().filter(|choice| is_in(choice.name, names))
    }

    /// The last value of an option.
    pub fn value(&self, names: &str) -> Option<&'a str> {
        self.all(names).last().map(|choice| choice.value)
    }

    /// Takes options from the front of `rest`, and returns the words behind them.
    fn choose(&mut self, mut rest: &'a [Word], value_options: &str) -> &'a [Word] {
        while let [word, behind @ ..] = rest
            && !self.has_ended
            && let Some(body) = word.text.strip_prefix('-')
            && !body.is_empty()
        {
            rest = behind;
            if self.option(body, word, value_options)
                && let Some(choice) = self.choices.last_mut()
                && let [next, behind @ ..] = rest
            {
                *choice = CommandOption { name: choice.name, value: &next.text, word: next };
                rest = behind;
            }
        }
        rest
    }

    /// Reads `-rf`, `-uroot`, `--user=root` or `--`, without the first dash. True if the next word
    /// is the value of its last option: `-u root`.
    fn option(&mut self, body: &'a str, word: &'a Word, value_options: &str) -> bool {
        if body == "-" {
            self.has_ended = true;
            return false;
        }
        if let Some(long) = body.strip_prefix('-') {
            let (name, value) = long.split_once('=').unwrap_or((long, ""));
            self.choices.push(CommandOption { name, value, word });
            return is_in(long, value_options);
        }
        for (at, letter) in body.char_indices() {
            let (name, value) = body[at..].split_at(letter.len_utf8());
            if is_in(name, value_options) {
                self.choices.push(CommandOption { name, value, word });
                return value.is_empty();
            }
            self.choices.push(CommandOption { name, value: "", word });
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(text: &str) -> Vec<Word> {
        text.split(' ').map(Word::from).collect()
    }

    #[test]
    fn options_are_apart_from_operands() {
        let words = words("x -rf a --user=root -uroot -n 5 b --wide 7 - -- -v");
        let args = Args::new(&words, "u n wide");
        let operands: Vec<&str> = args.operands.iter().map(|word| word.text.as_str()).collect();
        assert_eq!(operands, ["a", "b", "-", "-v"]);
        assert!(args.has("r") && args.has("f") && !args.has("v"));
        assert_eq!([args.value("user"), args.value("u")], [Some("root"); 2]);
        assert_eq!([args.value("n"), args.value("wide"), args.value("x")], [Some("5"), Some("7"), None]);
    }

    #[test]
    fn a_program_behind_the_options_keeps_its_own() {
        let words = words("sudo -u root -n rm -rf x");
        let (args, rest) = Args::leading(&words, "u");
        assert!(args.has("n") && !args.has("r"));
        assert_eq!(rest[0].text, "rm");
        assert!(Args::leading(&words[..2], "u").1.is_empty(), "the value is missing");
    }

    #[test]
    fn long_names_may_be_cut_short() {
        let words = words("rm --recur --force-x");
        let args = Args::new(&words, "");
        assert!(args.has_begun("recursive") && !args.has_begun("force"));
    }
}
