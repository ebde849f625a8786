//! Generates the arguments of the JSON and search commands. The indexes cover the keys and fields
//! that the hash and JSON commands use.

use crate::GeneratorRng;

const DOCUMENTS: [&str; 6] = [
    r#"{"a":[1,2.5,"x"],"b":{"a":true,"c":"running dogs"},"n":3,"s":"text","v":[1,0]}"#,
    r#"{"a":[],"n":9223372036854775807,"s":"A, b","v":[0,0]}"#,
    r#"{"a":[[1],{"a":null}],"b":{"a":false},"n":-1e300,"s":""}"#,
    r#"{"b":null,"n":"not a number"}"#,
    r#"[1,{"a":[2]},"s"]"#,
    r#""text""#,
];
const PATHS: [&str; 17] = [
    "$",
    "$",
    "$",
    ".",
    "$.a",
    ".a",
    "$.n",
    "$.s",
    "$.b.a",
    "$..a",
    "$..*",
    "$.a[0]",
    "$.a[-2:]",
    "$.a[?(@>1||@=='x')]",
    "$['a','b']",
    "$..[?(@=~'(?i)^[s-x]+')]",
    "$[",
];
const QUERIES: [&str; 14] = [
    "*",
    "*",
    "1 | 2 | text",
    "-@f0:{1|aa}",
    "@n0:[0 (500]",
    "@f1:a* ~@f0:{b}",
    "\"running dogs\"",
    "@s:(run | %test%)",
    "@n:[-inf +inf] @s:*ext",
    "*=>[KNN 2 @v $p AS d]",
    "@v:[VECTOR_RANGE 1 $p]=>{$YIELD_DISTANCE_AS: d}",
    "ismissing(@f0)",
    "@s:{text}",
    "(@",
];

/// Returns a value for a placeholder of a JSON command.
pub(crate) fn json_placeholder(rng: &mut GeneratorRng<'_>, token: &str) -> Option<Vec<u8>> {
    Some(match token {
        "key" if rng.one_in(20) => b"x".to_vec(),
        "key" => rng.numbered("j", 3),
        "path" => rng.choose_bytes(&PATHS),
        "json" if rng.one_in(4) => rng.choose_bytes(&["1", "null", "true", "[]", "{", "2.5"]),
        "json" => rng.choose_bytes(&DOCUMENTS),
        "json-string" => rng.choose_bytes(&["\"more\"", "\"\"", "1"]),
        "number" => rng.choose_bytes(&["1", "-2", "0.5", "1e308", "x"]),
        _ => return None,
    })
}

/// Returns a value for a placeholder of a search command. `option` is the last keyword before it.
pub(crate) fn search_placeholder(
    rng: &mut GeneratorRng<'_>,
    token: &str,
    option: &str,
) -> Option<Vec<u8>> {
    Some(rng.choose_bytes(match (token, option) {
        ("index", _) => &["i0", "i1", "i2"],
        // FT.HYBRID needs a vector field, and rejects unknown fields and counts of 0.
        ("field", "SCHEMA") => &["f0", "f1", "n0", "n", "s", "v", "v", "v", "v", "v"],
        ("query", "SEARCH" | "FILTER") => &QUERIES[..3],
        ("num", "K" | "WINDOW") => &["1", "5"],
        ("query", _) => &QUERIES,
        ("alias", _) => &["i2", "i3"],
        ("field", "VSIM") => &["@v"],
        ("vector", _) => &["$p"],
        ("count", "PARAMS" | "KNN" | "RRF" | "LINEAR") | ("dialect" | "dimensions", _) => &["2"],
        ("count", "FLAT" | "HNSW") => &["6"],
        ("count", _) => &["1"],
        ("prefix", _) => &["h", "j", ""],
        ("field" | "property", _) => &["f0", "f1", "n0", "n", "s", "v"],
        ("type", _) => &["INT8", "UINT8"],
        ("metric", _) => &["COSINE", "L2", "IP"],
        ("name", "PARAMS") => &["p"],
        ("name", "INKEYS") => &["h0", "j0"],
        ("name", _) => &["n", "s"],
        ("value", _) => &["10", "ab", "abc"],
        ("offset" | "num" | "min" | "max" | "slop", _) => &["0", "1", "5"],
        ("reducer", _) => {
            &["SUM", "MIN", "AVG", "STDDEV", "TOLIST", "COUNT_DISTINCT", "FIRST_VALUE"]
        }
        ("expression", _) => &[
            "1",
            "@n * 2 > 1",
            "@s == 'text' || !@n0",
            "-(1 / 0) % 2",
            "split(format('%s,%s', @f0, upper(@f1)))",
            "case(exists(@n0), timefmt(@n0, '%c'), matched_terms())",
            "contains(@f1, substr(@f0, 0, 2)) + parsetime(@f1, '%Y')",
        ],
        _ => return None,
    }))
}
