//! Builds filters as trees, prints them as client libraries do, and compares the results of the
//! search with a plain evaluation of the tree.

use std::collections::BTreeSet;

use proptest::prelude::*;
use proptest::sample::select;

use crate::search::{command, world};
use crate::world::World;

#[rustfmt::skip]
const VALUES: &[&str] = &[
    "Ada", "ada king", "king", "Will", "IT", "the a", "Will King", "bank of Ada", "", "!?", ".", "4", "-4",
    "gpt", "gpt-4", "Ada-King", "1.4", "o'king", "x=y", "x_y", "ada@x.org", "a|b", "(x)", "*", "$x", "x\"y",
    r"CORP\ada", r"ada\", "Ада", "ÄDA", "东京",
];
const STOP_WORDS: [&str; 5] = ["will", "it", "the", "a", "of"];

/// How a library writes the value of a text filter.
#[derive(Clone, Copy, Debug, PartialEq)]
enum TextForm {
    /// RedisVL's `==`, and `matchExact` of Redis OM.
    Phrase,
    /// RedisVL's `%`.
    Group,
    /// `match` of Redis OM for Node.js.
    SingleQuotes,
    Parameter,
}

#[derive(Clone, Debug)]
enum Tree {
    Text(&'static str, TextForm),
    /// With `true`, the value is a parameter.
    Tag(&'static str, bool),
    AtLeast(usize),
    Not(Box<Self>),
    And(Box<[Self; 2]>),
    Or(Box<[Self; 2]>),
}

fn trees() -> impl Strategy<Value = Tree> {
    let forms = [TextForm::Phrase, TextForm::Group, TextForm::SingleQuotes, TextForm::Parameter];
    // Without double quotes, the libraries pass these signs on as operators.
    let is_literal = |(value, form): &(&str, TextForm)| match form {
        TextForm::Group | TextForm::SingleQuotes => {
            !value.contains(['@', '|', '(', '$', '"', '\'']) && !value.ends_with('\\')
        }
        TextForm::Phrase | TextForm::Parameter => true,
    };
    let texts = (select(VALUES), select(forms.to_vec())).prop_filter("operators", is_literal);
    let leaves = prop_oneof![
        3 => texts.prop_map(|(value, form)| Tree::Text(value, form)),
        1 => (select(VALUES), any::<bool>()).prop_map(|(value, it)| Tree::Tag(value, it)),
        1 => (0..3 * VALUES.len()).prop_map(Tree::AtLeast),
    ];
    leaves.prop_recursive(4, 10, 2, |tree| {
        prop_oneof![
            tree.clone().prop_map(|it| Tree::Not(it.into())),
            [tree.clone(), tree.clone()].prop_map(|it| Tree::And(it.into())),
            [tree.clone(), tree].prop_map(|it| Tree::Or(it.into())),
        ]
    })
}

/// Returns the text and the tag of a key.
fn fields_of(key: usize) -> [&'static str; 2] {
    [VALUES[key % VALUES.len()], VALUES[key / 3]]
}

fn indexed_words(text: &str) -> Vec<String> {
    let words = text.split(|it: char| !it.is_alphanumeric() && !"_\\".contains(it));
    words
        .map(str::to_lowercase)
        .filter(|it| !it.is_empty() && !STOP_WORDS.contains(&&**it))
        .collect()
}

fn escape(value: &str, is_special: fn(char) -> bool) -> String {
    value.chars().flat_map(|it| is_special(it).then_some('\\').into_iter().chain([it])).collect()
}

impl Tree {
    /// `is_om` selects the parentheses of Redis OM instead of those of RedisVL.
    fn print(&self, is_om: bool, parameters: &mut Vec<String>) -> String {
        let mut parameter = |value: String| {
            parameters.extend([format!("p{}", parameters.len()), value]);
            format!("$p{}", parameters.len() - 2)
        };
        let escape_all = |value| escape(value, |it| it.is_ascii_punctuation() || it == ' ');
        let leaf = match self {
            Self::Text(value, TextForm::Phrase) => {
                let text = value.replace('\\', r"\\").replace('"', " ");
                if is_om { format!("@text:\"{text}\"") } else { format!("@text:(\"{text}\")") }
            }
            Self::Text(value, TextForm::Group) => format!("@text:({value})"),
            Self::Text(value, TextForm::SingleQuotes) => format!("@text:'{value}'"),
            Self::Text(value, TextForm::Parameter) => {
                format!("@text:{}", parameter(escape_all(value)))
            }
            Self::Tag(value, false) => format!("@tag:{{{}}}", escape_all(value)),
            Self::Tag(value, true) => format!("@tag:{{{}}}", parameter(escape_all(value))),
            Self::AtLeast(low) => format!("@number:[{low} +inf]"),
            Self::Not(inner) => return format!("(-{})", inner.print(is_om, parameters)),
            Self::And(pair) | Self::Or(pair) => {
                let [left, right] = pair.each_ref().map(|it| it.print(is_om, parameters));
                return format!(
                    "({left} {}{right})",
                    if let Self::Or(_) = self { "| " } else { "" }
                );
            }
        };
        // Only Redis OM sends single quotes.
        if is_om || matches!(self, Self::Text(_, TextForm::SingleQuotes)) {
            format!("({leaf})")
        } else {
            leaf
        }
    }

    fn matches(&self, key: usize, dialect: u8) -> bool {
        let [text, tag] = fields_of(key);
        match self {
            Self::Text(value, form) => {
                let (wanted, present) = (indexed_words(value), indexed_words(text));
                match (form, dialect) {
                    (TextForm::Parameter, _) => present.contains(&value.to_lowercase()),
                    _ if wanted.is_empty() => false,
                    (TextForm::Group, _) | (TextForm::SingleQuotes, 1) => {
                        wanted.iter().all(|word| present.contains(word))
                    }
                    _ => present.windows(wanted.len()).any(|words| words == wanted),
                }
            }
            Self::Tag(value, _) => !tag.is_empty() && tag.to_lowercase() == value.to_lowercase(),
            Self::AtLeast(low) => key >= *low,
            Self::Not(inner) => !inner.matches(key, dialect),
            Self::And(pair) => pair.iter().all(|it| it.matches(key, dialect)),
            Self::Or(pair) => pair.iter().any(|it| it.matches(key, dialect)),
        }
    }

    /// Returns whether the query may fail, because a value is empty or a negated one has no words.
    fn may_fail(&self, is_negated: bool) -> bool {
        match self {
            Self::Text(value, TextForm::SingleQuotes) if !value.contains(char::is_alphanumeric) => {
                true
            }
            Self::Text(value, _) => {
                value.is_empty() || is_negated && indexed_words(value).is_empty()
            }
            Self::Tag(value, _) => value.is_empty(),
            Self::AtLeast(_) => false,
            Self::Not(inner) => inner.may_fail(!is_negated),
            Self::And(pair) | Self::Or(pair) => pair.iter().any(|it| it.may_fail(is_negated)),
        }
    }
}

fn run(world: &mut World, line: &str, more: &[&str]) -> String {
    let mut argv = command(line);
    argv.extend(more.iter().map(|it| it.as_bytes().to_vec()));
    world.run(0, &[argv]).replies()[0].to_owned()
}

fn find(world: &mut World, query: &str, options: &[&str]) -> String {
    run(world, "FT.SEARCH i", &[&[query, "NOCONTENT", "LIMIT", "0", "999"], options].concat())
}

#[test]
fn random_filters_match_their_trees_in_each_dialect() {
    let world = std::cell::RefCell::new(world());
    let keys = 0..3 * VALUES.len();
    world.borrow_mut().query("FT.CREATE i SCHEMA text TEXT other TEXT tag TAG number NUMERIC");
    for key in keys.clone() {
        // A word that leaves its field would be found in `other`.
        let (line, [text, tag]) =
            (format!("HSET {key} number {key} other ada,king,4,y"), fields_of(key));
        run(&mut world.borrow_mut(), &line, &["text", text, "tag", tag]);
    }
    proptest!(ProptestConfig::with_cases(3000), |(tree in trees(), is_om: bool, dialect in 1..=4_u8)| {
        let mut parameters = Vec::new();
        let query = tree.print(is_om, &mut parameters);
        let counts = [dialect.to_string(), parameters.len().to_string()];
        let mut options = vec!["DIALECT", &counts[0], "PARAMS", &counts[1]];
        options.extend(parameters.iter().map(String::as_str));
        let reply = find(&mut world.borrow_mut(), &query, &options);
        if reply.starts_with('-') {
            prop_assert!(tree.may_fail(false), "{query}: {reply}");
        } else {
            let found = reply.split([' ', ']']).filter_map(|key| key.parse().ok());
            let expected: BTreeSet<_> = keys.clone().filter(|it| tree.matches(*it, dialect)).collect();
            prop_assert_eq!(found.collect::<BTreeSet<usize>>(), expected, "{}", query);
        }
    });
}

#[test]
fn only_a_bare_stop_word_is_left_out() {
    let mut world = world();
    world.query("FT.CREATE i SCHEMA f TEXT t TAG");
    world.query("HSET k f willing t x");
    for dialect in ["1", "2"] {
        let options = ["DIALECT", dialect, "PARAMS", "4", "stop", "will", "empty", ""];
        let mut beside = |it: &str| find(&mut world, &format!("{it} @t:{{x}}"), &options);
        for it in ["the", "@f:(-x)", "@f:(-x, -y)", "@f:(willing | (the -x))"] {
            assert_eq!(beside(it), "[:1 k]", "{it}");
        }
        for it in [
            "(the)",
            "()",
            "\"the\"",
            "$stop",
            "$empty*",
            "@f:will",
            "@f:",
            "@f:?",
            "@f:!! willing",
            "@f:(IT - x)",
            "@f:(will ~x)",
            "@f:(? -x)",
            "@f:(-x +)",
            "@f:' ~x",
            "@t:{$empty*}",
        ] {
            assert_eq!(beside(it), "[:0]", "{it}");
        }
        for it in ["(-@f:will)", "(-@f:(will|x))", "(-@f:$stop)", "(-@f:\"will\")"] {
            assert!(beside(it).contains("cannot exclude"), "{it}");
        }
    }
}

#[test]
fn negation_that_cannot_exclude_its_keys_is_an_error() {
    let mut world = world();
    world.query("FT.CREATE i SCHEMA f TEXT t TAG");
    for (query, value, option) in [
        ("-@f:$p", "?!", "VERBATIM"),
        ("-@f:$p", "to be", "VERBATIM"),
        ("-@f:$p", "Ada King", "VERBATIM"),
        ("-@f:$p*", "Ada K", "VERBATIM"),
        ("-@t:{$p*}", "", "VERBATIM"),
        ("-@f:will", "", "NOSTOPWORDS"),
        ("-@f:\"will king\"", "", "NOSTOPWORDS"),
    ] {
        let reply = find(&mut world, query, &[option, "PARAMS", "2", "p", value]);
        assert!(reply.contains("cannot exclude"), "{query}, {value}: {reply}");
    }
}

#[test]
fn deepest_query_fits_on_a_small_stack() {
    let search = || {
        let mut world = world();
        world.query("FT.CREATE i SCHEMA f TEXT");
        world.query("HSET k f x");
        [255, 256].map(|it| {
            find(
                &mut world,
                &["(y|x ".repeat(it), ")".repeat(it)].concat(),
                &["DIALECT", "2", "WITHSCORES"],
            )
        })
    };
    let thread = std::thread::Builder::new().stack_size(1 << 20).spawn(search);
    let [deepest, deeper] = thread.expect("the thread starts").join().expect("the thread ends");
    assert!(deepest.starts_with("[:1 k") && deeper.contains("256 levels"), "{deepest} {deeper}");
}

#[test]
fn overlong_words_and_tags_find_only_their_key() {
    let mut world = world();
    world.query("FT.CREATE i SCHEMA f TEXT t TAG");
    let [one, other] = ["a", "b"].map(|end| "X".repeat(100_000) + end);
    world.query(&format!("HSET one f {one} t {one}"));
    world.query(&format!("HSET other f {other} t {other}"));
    for query in
        [one.clone(), format!("\"{one}\""), format!("@t:{{{one}}}"), "@t:{$p} $p".to_owned()]
    {
        assert_eq!(find(&mut world, &query, &["PARAMS", "2", "p", &one]), "[:1 one]");
    }
    assert_eq!(find(&mut world, "xxx*", &[]), "[:2 one other]");
}

#[test]
fn comparison_with_a_missing_field_is_false() {
    for (filter, count) in [("@a==1||@b>3", 1), ("!(@a==1)", 1), ("@a!=1", 0), ("@a<1&&@b>3", 0)] {
        let mut world = world();
        world.query(&format!(
            "FT.CREATE i ON JSON FILTER {filter} SCHEMA $a AS a NUMERIC $b AS b NUMERIC"
        ));
        run(&mut world, "JSON.SET k $", &[r#"{"b":5}"#]);
        assert!(find(&mut world, "@b:[5 5]", &[]).starts_with(&format!("[:{count}")), "{filter}");
    }
}
