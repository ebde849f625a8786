//! Decides where the operand of an operator ends in a query.
//!
//! RediSearch gives a precedence to each kind of token, and AND has no token of its own. The end of
//! an operand therefore depends on how the next clause starts. The rules here have the same results
//! as RediSearch's two grammars (`src/query_parser/v1` and `v2`).

/// The kind of the next token of a query.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Token {
    /// The end of the query or of a group.
    End,
    Or,
    Not,
    Optional,
    Phrase,
    Word,
    StopWord,
    Number,
    Parameter,
    /// A word with `*` or `%`.
    Pattern,
    /// The start of any other clause, such as `(` or `@field`.
    Other,
}

/// An operator that is followed by an operand.
#[derive(Clone, Copy)]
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
    pub(super) fn includes(self, token: Token, is_dialect_1: bool) -> bool {
        match (self, is_dialect_1) {
            _ if token == Token::End => false,
            (Self::Group, _) => true,
            (Self::Or, true) | (Self::And, false) => false,
            (Self::And | Self::Field, true) => token == Token::Or,
            (Self::Not, true) => !matches!(token, Token::Not | Token::Optional | Token::Phrase),
            (Self::Optional, true) => token != Token::Optional,
            (Self::Or, false) => token != Token::Or,
            (Self::Not | Self::Optional | Self::Field, false) => {
                matches!(token, Token::Number | Token::Parameter | Token::Pattern)
            }
        }
    }
}

impl Token {
    /// In dialect 1, a sequence of plain words is one clause. Returns whether the token continues a
    /// sequence of `length` words.
    pub(super) const fn continues_words(self, length: usize) -> bool {
        matches!((self, length), (Self::Word | Self::Parameter, _) | (Self::Number, 0 | 1))
    }
}
