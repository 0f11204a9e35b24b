//! Limits on the size and depth of a bundle's syntax trees.
//!
//! They are computed from tokens, because Cedar's parser is not safe to run first: it recurses over
//! nested expressions, and it traverses `e is T in f` as `e is T && e in f`, which takes exponential
//! time if `e` has the same form.

use std::ops::Range;

use super::text;
use crate::error::PolicyError;

/// Most tokens of a bundle, about 1,000 rules with four tests each. Compiling takes up to 1 KB for each.
const BUNDLE_TOKENS_MAX: usize = 70_000;
/// Most tokens of one policy. Parsing takes up to 2.5 KB for each, until the next policy is parsed.
const POLICY_TOKENS_MAX: usize = 16_384;
/// Most operators and brackets of one policy. Each can add a level to its syntax tree.
const OPERATORS_MAX: usize = 400;
/// Most brackets that are open at once. The type checker is quadratic in the depth of records.
const NESTING_MAX: usize = 32;
/// Most attribute accesses and method calls that apply to each other, as in `context.a.b`.
const ACCESSES_MAX: usize = 32;

/// Checks the statements at these ranges. Returns the first limit that is exceeded.
pub fn check(text: &str, statements: &[Range<usize>]) -> Result<(), PolicyError> {
    let mut bundle_tokens = 0;
    for range in statements {
        let source = &text[range.clone()];
        let mut size = PolicySize::default();
        for (at, token) in text::tokens(source) {
            size.add(token);
            if let Some((message, help)) = size.exceeded(bundle_tokens) {
                return Err(PolicyError::at(text, range.start + at, message).with_help(help).of_rule(text::id(source)));
            }
        }
        bundle_tokens += size.tokens;
    }
    Ok(())
}

/// Size of the part of a policy that has been read.
#[derive(Default)]
struct PolicySize {
    /// Tokens, weighted by the memory that they take.
    tokens: usize,
    operators: usize,
    follows_like: bool,
    /// The innermost open bracket.
    group: Group,
    /// The groups around it, outermost first.
    outer: Vec<Group>,
}

/// The text in a pair of brackets, or outside of all.
#[derive(Default)]
struct Group {
    /// [`PolicySize::tokens`] at the start of the current operand of `&&`, `||` or `,`.
    operand_start: usize,
    /// True between an `is` and its `in`.
    follows_is: bool,
    /// Length of the current chain of accesses.
    accesses: usize,
    /// Length of the longest chain in the group.
    longest_chain: usize,
}

impl PolicySize {
    fn add(&mut self, token: &[u8]) {
        // Each character of a pattern is a node in the JSON form of a policy.
        self.tokens += if self.follows_like { token.len() } else { 1 };
        self.follows_like = token == b"like";
        if matches!(token, b"||" | b"&&" | b"+" | b"-" | b"*" | b"!" | b"!=" | b"(" | b"[" | b"{" | b"if") {
            self.operators += 1;
            // An operator is two objects in the JSON form of a policy.
            self.tokens += usize::from(!matches!(token, b"(" | b"[" | b"{"));
        }

        match token {
            b"(" | b"[" | b"{" => {
                let inner = Group { operand_start: self.tokens, ..Group::default() };
                self.outer.push(std::mem::replace(&mut self.group, inner));
            }
            b")" | b"]" | b"}" => {
                let inner_chain = self.group.longest_chain;
                self.group = self.outer.pop().unwrap_or_default();
                self.group.accesses = self.group.accesses.max(inner_chain);
            }
            b"&&" | b"||" | b"," => {
                self.group.operand_start = self.tokens;
                self.group.follows_is = false;
                self.group.accesses = 0;
            }
            b"is" => self.group.follows_is = true,
            b"in" if self.group.follows_is => {
                self.tokens += self.tokens - self.group.operand_start;
                self.group.follows_is = false;
            }
            b"." => self.group.accesses += 1,
            b"+" | b"-" | b"*" | b"==" | b"!=" | b"<" | b"<=" | b">" | b">=" | b"then" | b"else" => {
                self.group.accesses = 0;
            }
            _ => {}
        }
        self.group.longest_chain = self.group.longest_chain.max(self.group.accesses);
    }

    /// The message and the advice for an exceeded limit. Earlier policies have `bundle_tokens`.
    fn exceeded(&self, bundle_tokens: usize) -> Option<(String, &'static str)> {
        const SPLIT: &str = "compare with a set, [\"a\", \"b\"].contains(…), or write several policies";
        const TOKENS: &str =
            "each byte of a `like` pattern counts; operators and the left side of `is … in` count twice";
        if self.outer.len() > NESTING_MAX {
            Some((format!("a policy nests at most {NESTING_MAX} brackets"), SPLIT))
        } else if self.operators > OPERATORS_MAX {
            Some((format!("a policy has at most {OPERATORS_MAX} operators and brackets"), SPLIT))
        } else if self.group.accesses > ACCESSES_MAX {
            Some((format!("a policy chains at most {ACCESSES_MAX} attributes and methods"), ""))
        } else if self.tokens > POLICY_TOKENS_MAX {
            Some((format!("a policy has at most {POLICY_TOKENS_MAX} tokens"), TOKENS))
        } else if bundle_tokens + self.tokens > BUNDLE_TOKENS_MAX {
            Some((format!("a bundle has at most {BUNDLE_TOKENS_MAX} tokens"), TOKENS))
        } else {
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::Bundle;

    fn rule(condition: &str) -> String {
        format!("@id(\"x\") forbid(principal, action, resource == Tool::\"t\") when {{ {condition}\n}};")
    }

    fn nested(before: &str, inner: &str, after: &str, depth: usize) -> String {
        format!("{}{inner}{}", before.repeat(depth), after.repeat(depth))
    }

    #[test]
    fn an_oversized_policy_is_refused_with_its_limit() {
        let set = |items: usize| rule(&format!("[{}1].contains(1)", "1,".repeat(items)));
        for (text, limit) in [
            (rule(&format!("//\r{}", nested("(", "true", ")", 20_000))), "at most 32 brackets"),
            (rule(&nested("{a:", "1", "}", 40)), "at most 32 brackets"),
            (rule(&nested("if\n", "true", " then true else true", 5_000)), "at most 400 operators"),
            (rule(&format!("true{}", " || true".repeat(400))), "at most 400 operators"),
            (rule(&format!("context{}", ".a".repeat(3_000))), "at most 32 attributes"),
            (rule(&nested("(", "context", ".a.a.a)", 20)), "at most 32 attributes"),
            (rule(&nested("(", "principal", " is Agent in principal)", 30)), "a policy has at most 16384 tokens"),
            (rule(&format!("context.args.a like \"{}\"", "a".repeat(20_000))), "a policy has at most 16384 tokens"),
            (set(8_000).repeat(5), "a bundle has at most 70000 tokens"),
        ] {
            let problem = Bundle::parse(&text).expect_err(limit);
            assert!(problem.message.contains(limit), "{limit}: {problem}");
        }
    }

    #[test]
    fn a_committed_bundle_compiles_although_it_exceeds_a_limit() {
        let text = rule(&format!("context.session like \"{}\"", "a".repeat(20_000)));
        assert!(Bundle::validate(&text).is_err());
        assert_eq!(Bundle::compile(&text).err(), None);
    }

    #[test]
    fn the_deepest_policies_fit_the_stack() {
        for condition in [
            nested("(", "context.automated", ")", 30),
            nested("context.automated || ", "context.automated", "", 390),
            nested("if context.automated then context.privileged else ", "context.automated", "", 390),
        ] {
            assert_eq!(Bundle::validate(&rule(&condition)).err(), None);
        }
    }
}
