//! Applies the patches below to the Lua 5.1.5 sources from the `lua-src` crate, and compiles them
//! as part of `src/vm/lua.c`.
//!
//! Names that begin with `sf_` are defined in `src/vm/lua.c`.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::{env, fs};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

/// `(file, search, replacement)`. `search` must occur exactly once in `file`. In `replacement`, `@`
/// stands for the matched text.
type Patch = (&'static str, &'static str, &'static str);

const PATCHES: &[Patch] = &[
    // Give each object a sequential ID when it is created, so that tables can hash the ID instead
    // of the address.
    ("lobject.h", "} GCheader;", "lu_byte used_by_types[2]; unsigned int id; @"),
    ("lstate.h", "} global_State;", "struct global_State *parent; unsigned int last_id; @"),
    ("lstate.c", "g->mainthread = L;", "@ g->parent = NULL; g->last_id = 0;"),
    ("lgc.c", "o->gch.tt = tt;", "@ o->gch.id = ++g->last_id;"),
    ("ltable.c", "hashpointer(t, gcvalue(key))", "hashmod(t, gcvalue(key)->gch.id)"),
    // A removed key must not keep the address of a freed object, because `next` would mistake a new
    // object at that address for the key. With this patch, a removed key stays alive unless it is
    // weak. A collected weak key is replaced by a sentinel that no script can create.
    (
        "lgc.c",
        "removeentry(n);  /* remove empty entries */",
        "{ if (!weakkey) markvalue(g, gkey(n)); }",
    ),
    ("lgc.c", "!ttisnil(gval(n)) &&  /* non-empty entry? */", ""),
    (
        "lgc.c",
        "removeentry(n);  /* remove entry from table */",
        "if (iscleared(key2tval(n), 1)) setpvalue(key2tval(n), (void *)1);",
    ),
    // Hash every byte of a string, and check whether the string is already interned in a frozen
    // state.
    ("lstring.c", "for (l1=l; l1>=step; l1-=step)", "if (0)"),
    (
        "lstring.c",
        "for (o = G(L)->strt.hash[",
        "h = sf_hash(str, l); if ((o = sf_find_frozen(G(L), str, l, h))) return rawgco2ts(o); @",
    ),
    ("lstring.c", "ts->tsv.len == l &&", "ts->tsv.hash == h && @"),
    // Frozen tables are read-only. Every write passes through one of these four places.
    ("ltable.c", "const TValue *p = luaH_get(t, key);", "sf_check_writable(L, t); @"),
    ("ltable.c", "const TValue *p = luaH_getnum(t, key);", "sf_check_writable(L, t); @"),
    ("ltable.c", "const TValue *p = luaH_getstr(t, key);", "sf_check_writable(L, t); @"),
    ("lapi.c", "hvalue(obj)->metatable = mt;", "sf_check_writable(L, hvalue(obj)); @"),
    // The pattern matcher iterates with `goto` and recursion instead of loops, so its work has to
    // be metered explicitly. It also needs a depth limit.
    (
        "lstrlib.c",
        "match (MatchState *ms, const char *s, const char *p) {",
        "match_unchecked (MatchState *ms, const char *s, const char *p) {",
    ),
    ("lstrlib.c", "init: /*", "init: sf_charge(1); /*"),
    ("lstrlib.c", "} MatchState;", "int depth; @"),
    ("lstrlib.c", "const char *s1=s+init;", "@ ms.depth = 0;"),
    ("lstrlib.c", "const char *src;", "@ ms.depth = 0;"),
    ("lstrlib.c", "ms.src_init = src;", "@ ms.depth = 0;"),
    // The bit pattern of a NaN varies between CPUs, and would otherwise determine which hash chain
    // a lookup walks.
    ("ltable.c", "luai_numeq(n, 0)", "@ || luai_numisnan(n)"),
    // Charge extra for a lookup in a large heap, where it may miss the CPU cache.
    (
        "ltable.c",
        "const TValue *luaH_get (Table *t, const TValue *key) {",
        "@ sf.fuel -= sf.lookup_cost;",
    ),
    // Casting an out-of-range number to an integer gives different results on different CPUs.
    ("lstrlib.c", "(int)luaL_checknumber(L, arg)", "sf_to_int(luaL_checknumber(L, arg))"),
    ("lstrlib.c", "(LUA_INTFRM_T)luaL_checknumber(L, arg)", "sf_to_long(luaL_checknumber(L, arg))"),
    (
        "lstrlib.c",
        "(unsigned LUA_INTFRM_T)luaL_checknumber(L, arg)",
        "sf_to_unsigned(luaL_checknumber(L, arg))",
    ),
    // Compilers evaluate arguments in different orders, which decides the error that a script sees.
    ("lmathlib.c", "lua_pushnumber(L, ldexp(", "int exponent = luaL_checkint(L, 2); @"),
    ("lmathlib.c", "luaL_checkint(L, 2)));", "exponent));"),
    // CVE-2025-49844: the collector could free the name of a chunk while the parser was still using
    // it.
    (
        "lparser.c",
        "luaX_setinput(L, &lexstate, z, luaS_new(L, name));",
        "setsvalue2s(L, L->top, luaS_new(L, name)); incr_top(L); luaX_setinput(L, &lexstate, z, rawtsvalue(L->top - 1));",
    ),
    ("lparser.c", "return funcstate.f;", "L->top--; @"),
    // CVE-2025-46819: the level of a long bracket could overflow.
    (
        "llex.c",
        "count++;",
        "if (++count > SF_BRACKET_LEVEL_MAX) luaX_lexerror(ls, \"long string delimiter too long\", 0);",
    ),
];

/// Set in the child process that [`find_sources`] starts.
const PROBE: &str = "STEADFAST_LUA_PROBE";

fn main() -> Result<()> {
    // This script is the first part of the build that depends on the platform. All later parts
    // depend on this crate, so no other error follows this one.
    if !["linux", "macos"].contains(&&*env::var("CARGO_CFG_TARGET_OS")?) {
        println!(
            "cargo::error=Steadfast builds only on Linux and macOS, so on Windows use Docker or WSL."
        );
        return Ok(());
    }
    if let Some(directory) = env::var_os(PROBE) {
        lua_src::Build::new()
            .out_dir(directory)
            .opt_level("0")
            .debug(false)
            .try_build(lua_src::Lua51)?;
        return Ok(());
    }
    println!("cargo::rerun-if-changed=src/vm/lua.c");
    let out = PathBuf::from(env::var_os("OUT_DIR").ok_or("OUT_DIR is not set")?);
    let patched = out.join("patched");
    fs::create_dir_all(&patched)?;
    for entry in fs::read_dir(find_sources(&out.join("probe"))?)? {
        let entry = entry?;
        fs::write(patched.join(entry.file_name()), fs::read(entry.path())?)?;
    }
    PATCHES.iter().try_for_each(|patch| apply(patch, &patched))?;
    cc::Build::new()
        .file("src/vm/lua.c")
        .include(&patched)
        .opt_level(2)
        .warnings(false)
        .flag("-fexceptions") // a script is stopped by unwinding
        .flag("-fwrapv") // Lua's range checks assume that signed integers wrap (CVE-2025-46817)
        .flag("-ffp-contract=off") // a fused multiply-add rounds differently
        .flag("-fsigned-char") // the default differs between amd64 and arm64
        .flag("-fno-strict-aliasing") // `id` is stored in the padding of each object type
        .try_compile("steadfast_lua")?;
    Ok(())
}

/// Returns the directory that contains the Lua sources. `lua-src` compiles the sources but does not
/// expose their location. As a workaround, this function runs that build once with `-MMD` and reads
/// the path from the dependency file that the compiler writes.
fn find_sources(scratch: &Path) -> Result<PathBuf> {
    let mut probe = Command::new(env::current_exe()?);
    probe.env(PROBE, scratch).env("CFLAGS", env::var("CFLAGS").unwrap_or_default() + " -MMD");
    if !probe.stdout(Stdio::null()).status()?.success() {
        return Err("cannot compile Lua; install a C compiler".into());
    }
    for entry in fs::read_dir(scratch.join("lib"))? {
        let path = entry?.path();
        if path.to_string_lossy().ends_with("lzio.d") {
            let rule = fs::read_to_string(path)?.replace("\\\n", "").replace("\\ ", "\0");
            let source = rule.split_whitespace().find_map(|word| word.strip_suffix("lzio.c"));
            let directory = source.ok_or("the dependency file does not name lzio.c")?;
            fs::remove_dir_all(scratch)?;
            return Ok(directory.replace('\0', " ").into());
        }
    }
    Err("the C compiler wrote no dependency file; use GCC or Clang".into())
}

fn apply((file, old, new): &Patch, directory: &Path) -> Result<()> {
    let path = directory.join(file);
    let text = fs::read_to_string(&path)?;
    let count = text.matches(old).count();
    if count != 1 {
        return Err(format!("cannot patch {file}: `{old}` occurs {count} times").into());
    }
    Ok(fs::write(path, text.replace(old, &new.replace('@', old)))?)
}
