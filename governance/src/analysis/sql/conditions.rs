//! Conditions that are always true, so that they protect nothing.

use super::tokens::Token;

/// True if a condition holds for every row: `1 = 1`, `id = 4 OR true`.
pub fn is_always_true(condition: &[Token<'_>]) -> bool {
    parts(condition, "OR").any(|part| parts(part, "AND").all(is_truism))
}

/// Splits at a keyword that stands in no brackets.
fn parts<'t, 'a>(condition: &'t [Token<'a>], keyword: &'static str) -> impl Iterator<Item = &'t [Token<'a>]> {
    let mut depth = 0_i32;
    condition.split(move |token| {
        match token {
            Token::Sign('(') => depth += 1,
            Token::Sign(')') => depth -= 1,
            _ => {}
        }
        depth == 0 && token.is(&[keyword])
    })
}

fn is_truism(part: &[Token<'_>]) -> bool {
    let is_constant = |token: &Token<'_>| matches!(token, Token::Number(_) | Token::Text(_));
    match part {
        [Token::Sign('('), inside @ .., Token::Sign(')')] if !inside.contains(&Token::Sign('(')) => {
            is_always_true(inside)
        }
        [one] => one.is(&["TRUE"]) || matches!(one, Token::Number(digits) if !digits.trim_matches('0').is_empty()),
        [.., is, not, null] if is.is(&["IS"]) && not.is(&["NOT"]) && null.is(&["NULL"]) => true,
        [.., like, Token::Text(text)] if like.is(&["LIKE", "ILIKE"]) => text.chars().all(|letter| letter == '%'),
        [left, Token::Sign('='), right] => left == right,
        [left, Token::Sign('<'), Token::Sign('='), right] | [left, Token::Sign('>'), Token::Sign('='), right] => {
            left == right
        }
        // Two different constants were made up to be unequal, smaller or larger.
        [left, Token::Sign('<' | '>' | '!'), .., right] => is_constant(left) && is_constant(right) && left != right,
        _ => false,
    }
}
