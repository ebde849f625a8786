//! Decides where the operand of an operator ends in a query.
//!
//! RediSearch gives a precedence to each kind of token, and AND has no token of its own. The end of
//! an operand therefore depends on how the next clause starts. The rules here have the same results
//! as RediSearch's two grammars (`src/query_parser/v1` and `v2`).

use super::lexer::{Text, Token, Word};

/// An operator that is followed by an operand.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Operator {
    /// An opening parenthesis, or the start of the query.
    Group,
    Or,
    And,
    Not,
    Optional,
    /// `@field:`
    Field,
}

impl Operator {
    /// Returns whether the operand continues with `token` after a complete clause.
    pub(super) fn includes(self, token: Token<'_>, is_dialect_1: bool) -> bool {
        match (self, is_dialect_1) {
            _ if token == Token::End => false,
            (Self::Group, _) => true,
            (Self::Or, true) | (Self::And, false) => false,
            (Self::And | Self::Field, true) => token == Token::Or,
            (Self::Not, true) => !matches!(token, Token::Not | Token::Optional | Token::Phrase(_)),
            (Self::Optional, true) => token != Token::Optional,
            (Self::Or, false) => token != Token::Or,
            (Self::Not | Self::Optional | Self::Field, false) => match token {
                Token::Word(Word { text: Text::Parameter(_), .. }) | Token::Everything => true,
                Token::Word(word) => word.is_pattern() || word.is_number,
                _ => false,
            },
        }
    }
}
