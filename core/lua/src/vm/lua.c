/*
 * Lua 5.1 as one translation unit, made deterministic and metered. build.rs supplies and patches Lua's sources.
 *
 * Metering needs no list of expensive operations: the keywords `for` and `while` are redefined so that every iteration of every loop in
 * the interpreter, the compiler, the collector and the libraries costs one instruction, and so are the C library functions whose time
 * depends on their input. Any charge may stop the script by unwinding. That is safe because the state is then discarded with its heap.
 *
 * Functions named steadfast_lua_* are Rust (callbacks.rs). Rust calls the functions at the end of this file (ffi.rs).
 */

/* All system headers come first, so that the macros below do not reach them. */
#include <assert.h>
#include <ctype.h>
#include <errno.h>
#include <limits.h>
#include <locale.h>
#include <math.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define luaall_c
#define lobject_c
#define lvm_c
#define LUA_CORE
#define LUA_USE_ULONGJMP
#include "lua.h"

#undef LUAL_BUFFERSIZE /* the default differs between C libraries */
#define LUAL_BUFFERSIZE 2048

#include "lauxlib.h"
#include "ldebug.h"
#include "ldo.h"
#include "lgc.h"
#include "lstate.h"
#include "lundump.h"

_Static_assert(sizeof(long) == 8 && sizeof(void *) == 8, "sizes are charged, so all replicas must be 64-bit");
_Static_assert(sizeof(TValue) == 16 && sizeof(TString) == 24 && offsetof(TString, tsv.len) == 16, "ffi.rs mirrors these types");
_Static_assert(offsetof(GCheader, id) == 12 && offsetof(Table, lsizenode) < 12 && offsetof(CClosure, nupvalues) < 12 &&
                   offsetof(lua_State, status) < 12,
               "`id` must lie in the padding of every object type");

#define SF_BRACKET_LEVEL_MAX 65535
#define SF_MATCH_DEPTH_MAX 1000
#define SF_FROZEN_BIT 7
/* Stack slots of the main thread that Rust uses. Slot 0 holds the error handler, and slot 1 the compiled script. */
#define SF_ROOTS 8

void *steadfast_lua_allocate(void *unused, void *block, size_t old_size, size_t new_size);
void steadfast_lua_refuel(void);
void steadfast_lua_collected(void);
int steadfast_lua_dispatch(lua_State *L, void *function, const TValue *upvalue, const TValue *arguments, size_t count, int *argument);
int steadfast_lua_fail(lua_State *L);
unsigned int steadfast_lua_hash(const char *bytes, size_t length);
void steadfast_lua_print_number(char *buffer, double number);
size_t steadfast_lua_read_number(const char *text, size_t length, double *number);
double steadfast_lua_pow(double base, double exponent);

/* ---- Metering ------------------------------------------------------------------------------------------------------------------- */

/* The script that runs on this thread. It is thread-local because many of Lua's functions have no `lua_State` argument. */
static _Thread_local struct sf_thread {
  long fuel;        /* instructions until the next report to Rust */
  long lookup_cost; /* additional instructions for a table lookup */
  void *running;    /* owned by Rust */
  int collect;      /* whether to collect garbage at the next safe point */
  int line;         /* the script's line at the last uncaught error */
} sf __attribute__((tls_model("initial-exec")));

static inline __attribute__((always_inline)) void sf_charge(size_t instructions) {
  if (__builtin_expect((sf.fuel -= instructions) < 0, 0)) steadfast_lua_refuel();
}

static inline size_t sf_scanned(size_t bytes) {
  sf_charge(1 + bytes / 16);
  return bytes;
}

static inline int sf_memcmp(const char *a, const char *b, size_t length) {
  for (size_t done = 0; done < length; done += 256) {
    int order = memcmp(a + done, b + done, sf_scanned(length - done < 256 ? length - done : 256));
    if (order != 0) return order;
  }
  return 0;
}

static inline void *sf_memchr(const char *bytes, int byte, size_t length) {
  char *found = memchr(bytes, byte, length);
  sf_scanned(found ? (size_t)(found - bytes) : length);
  return found;
}

static inline char *sf_strchr(const char *text, int byte) {
  char *found = strchr(text, byte);
  sf_scanned(found ? (size_t)(found - text) : strlen(text));
  return found;
}

static inline size_t sf_strcspn(const char *text, const char *set) {
  size_t length = strcspn(text, set);
  sf_charge(2 + length / 4);
  return length;
}

static inline char *sf_strpbrk(const char *text, const char *set) {
  text += sf_strcspn(text, set);
  return *text ? (char *)text : NULL;
}

/* Compares bytes, whatever the locale. */
static inline int sf_strcoll(const char *a, const char *b) {
  size_t equal = 0;
  while (a[equal] != 0 && a[equal] == b[equal]) equal++;
  sf_charge(1 + equal / 4);
  return (unsigned char)a[equal] - (unsigned char)b[equal];
}

static inline unsigned long sf_strtoul(const char *text, char **end, int base) {
  sf_charge(4 + strlen(text) / 2);
  /* Only some C libraries accept the prefix `0b`. */
  if (base == 2 && strpbrk(text, "bB")) return *end = (char *)text, 0;
  return strtoul(text, end, base);
}

static inline double sf_strtod(const char *text, char **end) {
  double number = 0;
  *end = (char *)text + steadfast_lua_read_number(text, sf_scanned(strlen(text)), &number);
  return number;
}

/* ---- Results that must not depend on the processor or on addresses -------------------------------------------------------------- */

/* These three convert as amd64 does, where Redis usually runs. */
static inline int sf_to_int(double number) { return fabs(number) < 0x1p31 ? (int)number : INT_MIN; }
static inline long sf_to_long(double number) { return fabs(number) < 0x1p63 ? (long)number : LONG_MIN; }
static inline unsigned long sf_to_unsigned(double number) {
  return number >= 0x1p63 ? (unsigned long)sf_to_long(number - 0x1p63) ^ (1UL << 63) : (unsigned long)sf_to_long(number);
}

/* C leaves the exponent of an infinity or a NaN unspecified, and musl does not write it. */
static inline double sf_frexp(double number, int *exponent) {
  *exponent = 0;
  return isfinite(number) ? frexp(number, exponent) : number;
}

/* Lua passes one conversion at a time, with at most five flags, and two digits each for the width and the precision. */
#define SF_FORMAT_BYTES 32

static inline char sf_conversion(const char *format) { return format[strlen(format) - 1]; }

/* Prints `%#g` as the C standard defines it. glibc omits digits if rounding raises the exponent. */
static int sf_print_alternative_g(char *buffer, const char *format, double number) {
  size_t prefix = strcspn(format, ".gG");
  int digits = format[prefix] == '.' ? atoi(format + prefix + 1) : 6;
  int decimals = digits > 0 ? digits - 1 : 0;
  sprintf(buffer, "%.*e", decimals, number);
  int exponent = atoi(strchr(buffer, 'e') + 1);
  int is_fixed = exponent >= -4 && exponent <= decimals;
  char equivalent[SF_FORMAT_BYTES];
  sprintf(equivalent, "%.*s.*%c", (int)prefix, format, is_fixed ? 'f' : sf_conversion(format) == 'g' ? 'e' : 'E');
  return sprintf(buffer, equivalent, is_fixed ? decimals - exponent : decimals, number);
}

/* Prints a NaN like a positive number. Its own sign depends on the processor, and macOS would ignore the flags `+` and space. */
static int sf_print_nan(char *buffer, const char *format) {
  int length = sprintf(buffer, format, HUGE_VAL);
  char *name = strpbrk(buffer, "iI");
  memcpy(name, *name == 'i' ? "nan" : "NAN", 3);
  return length;
}

static void sf_print_double(char *buffer, const char *format, double number) {
  int exponent;
  sf_frexp(number, &exponent);
  if (isfinite(number) && strchr(format, '#') && tolower(sf_conversion(format)) == 'g') {
    sf_charge(2 * (60 + abs(exponent) + 4 * sf_print_alternative_g(buffer, format, number)));
  } else {
    sf_charge(60 + abs(exponent) + 4 * (isnan(number) ? sf_print_nan(buffer, format) : sprintf(buffer, format, number)));
  }
}

/* The only pointers that Lua prints come from `sf_identity`. */
static void sf_print_identity(char *buffer, const char *format, void *identity) {
  (void)format;
  sf_charge(30);
  sprintf(buffer, identity ? "0x%08lx" : "(nil)", (unsigned long)identity);
}

static void *sf_identity(const TValue *value) { return (void *)(size_t)(iscollectable(value) ? gcvalue(value)->gch.id : 0); }

/* C defines only the flag `-` for text. macOS pads it with zeroes for the flag `0`, whereas glibc and musl ignore that flag. */
static const char *sf_defined_flags(const char *format, char *copy) {
  size_t flags = strspn(format + 1, "-+ #0");
  if (flags == 0 || !strchr("cs", sf_conversion(format))) return format;
  sprintf(copy, "%%%s%s", strchr(format, '-') ? "-" : "", format + 1 + flags);
  return copy;
}

#define sf_print_other(buffer, format, value) \
  sf_charge(20 + sprintf(buffer, sf_defined_flags(format, (char[SF_FORMAT_BYTES]){0}), value) / 4)
static void sf_print_int(char *buffer, const char *format, int value) { sf_print_other(buffer, format, value); }
static void sf_print_long(char *buffer, const char *format, long value) { sf_print_other(buffer, format, value); }
static void sf_print_text(char *buffer, const char *format, const char *value) { sf_print_other(buffer, format, value); }

/* Short strings hash as in Redis, so that tables with typical keys iterate in the same order. */
static inline unsigned int sf_hash(const char *bytes, size_t length) {
  if (length > 128) return steadfast_lua_hash(bytes, sf_scanned(length));
  unsigned int hash = (unsigned int)length;
  sf_charge(1 + length / 4);
  while (length > 0) hash ^= (hash << 5) + (hash >> 2) + (unsigned char)bytes[--length];
  return hash;
}

/* ---- Redefinitions that apply to everything below ------------------------------------------------------------------------------- */

#define for(...) for (__VA_ARGS__) if (sf_charge(1), 0) {} else
#define while(...) while (sf_charge(1), (__VA_ARGS__))

static inline void *sf_memcpy(void *to, const void *from, size_t length) {
  if (length >= 16) sf_scanned(length);
  return memcpy(to, from, length);
}
static inline size_t sf_strlen(const char *text) { return sf_scanned(strlen(text)); }

#undef frexp
#undef memchr
#undef memcmp
#undef memcpy
#undef sprintf
#undef strchr
#undef strcoll
#undef strcspn
#undef strlen
#undef strpbrk
#undef strtod
#undef strtoul
#define frexp sf_frexp
#define memchr sf_memchr
#define memcmp sf_memcmp
#define memcpy sf_memcpy
#define strchr sf_strchr
#define strcoll sf_strcoll
#define strcspn sf_strcspn
#define strlen sf_strlen
#define strpbrk sf_strpbrk
#define strtod sf_strtod
#define strtoul sf_strtoul
#define sprintf(buffer, format, value)                                                                                     \
  _Generic((value), double: sf_print_double, void *: sf_print_identity, const char *: sf_print_text, int: sf_print_int, \
           default: sf_print_long)(buffer, format, value)

#undef lua_number2int
#undef lua_number2integer
#undef lua_number2str
#define lua_number2int(result, number) ((result) = sf_to_int(number))
#define lua_number2integer(result, number) ((result) = sf_to_long(number))
#define lua_number2str steadfast_lua_print_number

/* Multiplying or dividing a subnormal number takes as long as dozens of other instructions. */
#undef luai_nummul
#undef luai_numdiv
#undef luai_nummod
#undef luai_numpow
#define luai_nummul(a, b) (sf.fuel -= 2, (a) * (b))
#define luai_numdiv(a, b) (sf.fuel -= 2, (a) / (b))
#define luai_nummod(a, b) (sf.fuel -= 5, (a) - floor((a) / (b)) * (b))
#define luai_numpow steadfast_lua_pow

/* There are no debug hooks, so the compiler can remove their checks. */
#undef LUA_MASKCALL
#undef LUA_MASKRET
#undef LUA_MASKLINE
#undef LUA_MASKCOUNT
#define LUA_MASKCALL 0
#define LUA_MASKRET 0
#define LUA_MASKLINE 0
#define LUA_MASKCOUNT 0

/* Bytecode can corrupt the interpreter, so it is parsed as text, which fails. */
#define luaU_undump luaY_parser
#define luaU_dump(...) 1

/* Rust decides when to collect garbage. A collection is never incremental, so code outside it needs no write barriers. */
static void sf_collect(lua_State *L);
#undef luaC_checkGC
#define luaC_checkGC(L) { if (sf.collect) sf_collect(L); }

static inline void sf_check_writable(lua_State *L, const Table *table) {
  if (testbit(table->marked, SF_FROZEN_BIT)) luaG_runerror(L, "Attempt to modify a readonly table");
}

static inline GCObject *sf_find_frozen(const global_State *g, const char *bytes, size_t length, unsigned int hash) {
  for (g = g->parent; g != NULL; g = g->parent) {
    for (GCObject *o = g->strt.hash[lmod(hash, g->strt.size)]; o != NULL; o = o->gch.next) {
      if (o->ts.tsv.hash == hash && o->ts.tsv.len == length && memcmp(bytes, getstr(&o->ts), length) == 0) return o;
    }
  }
  return NULL;
}

#include "lapi.c"
#include "lcode.c"
#include "ldebug.c"
#include "ldo.c"
#include "lfunc.c"
#include "lgc.c"
#include "llex.c"
#include "lmem.c"
#include "lobject.c"
#include "lopcodes.c"
#include "lparser.c"
#include "lstate.c"
#include "lstring.c"
#include "ltable.c"
#include "ltm.c"
#include "lvm.c"
#include "lzio.c"

#define lua_topointer(L, index) sf_identity(index2adr(L, index))

#include "lauxlib.c"
#include "lbaselib.c"
#include "lmathlib.c"
#include "lstrlib.c"
#include "ltablib.c"

static const char *match(MatchState *ms, const char *s, const char *p) {
  if (++ms->depth > SF_MATCH_DEPTH_MAX) luaL_error(ms->L, "pattern too complex");
  s = match_unchecked(ms, s, p);
  ms->depth--;
  return s;
}

static void sf_collect(lua_State *L) {
  luaZ_freebuffer(L, &G(L)->buff);
  do singlestep(L);
  while (G(L)->gcstate != GCSpause);
  steadfast_lua_collected();
}

/* ---- Functions that scripts call ------------------------------------------------------------------------------------------------ */

/* As in Redis 7, `pcall` returns the text of an error reply instead of its table. */
static int sf_pcall(lua_State *L) {
  int results = luaB_pcall(L);
  if (!lua_toboolean(L, 1) && lua_istable(L, 2)) {
    lua_getfield(L, 2, "err");
    if (lua_isstring(L, 3)) lua_replace(L, 2);
    lua_settop(L, 2);
  }
  return results;
}

/* Records the line of an uncaught error, and converts the error to a string unless it is a table. */
static int sf_handle_error(lua_State *L) {
  const TString *source = clvalue(G(L)->mainthread->stack + 2)->l.p->source;
  for (CallInfo *ci = L->ci; ci > L->base_ci; ci--) {
    if (isLua(ci) && ci_func(ci)->l.p->source == source) {
      sf.line = currentline(L, ci);
      break;
    }
  }
  return lua_istable(L, 1) ? 1 : luaB_tostring(L);
}

/* `steadfast_lua_dispatch` returns one of these instead of a result count after it has pushed an error. */
enum { SF_RAISE_VALUE = -1, SF_RAISE_MESSAGE = -2, SF_RAISE_ARGUMENT = -3 };

/*
 * Calls a Rust function. Lua raises errors by `longjmp`, which must not skip a Rust frame. So the function returns its error, and without
 * a recovery point an error that Lua itself raises meanwhile goes to `steadfast_lua_fail`, which unwinds.
 */
static int sf_call_rust(lua_State *L) {
  const TValue *upvalues = curr_func(L)->c.upvalue;
  struct lua_longjmp *recovery = L->errorJmp;
  ptrdiff_t handler = L->errfunc;
  int argument;
  L->errorJmp = NULL;
  L->errfunc = 0;
  int results = steadfast_lua_dispatch(L, pvalue(&upvalues[0]), &upvalues[1], L->base, L->top - L->base, &argument);
  L->errorJmp = recovery;
  L->errfunc = handler;
  luaC_checkGC(L);
  switch (results) {
    case SF_RAISE_VALUE: return lua_error(L);
    case SF_RAISE_MESSAGE: return luaL_error(L, "%s", lua_tostring(L, -1));
    case SF_RAISE_ARGUMENT: return luaL_argerror(L, argument, lua_tostring(L, -1));
    default: return results;
  }
}

/* ---- Functions that Rust calls. Only the first five may collect garbage. -------------------------------------------------------- */

/* Creates a state with Lua's own libraries. */
lua_State *sf_open(void) {
  const lua_CFunction libraries[] = {luaopen_base, luaopen_math, luaopen_string, luaopen_table};
  lua_State *L = lua_newstate(steadfast_lua_allocate, NULL);
  G(L)->panic = steadfast_lua_fail;
  for (size_t i = 0; i < sizeof libraries / sizeof *libraries; i++) lua_cpcall(L, libraries[i], NULL);
  lua_register(L, "pcall", sf_pcall);
  lua_pushcfunction(L, sf_handle_error);
  lua_settop(L, SF_ROOTS);
  return L;
}

/* Creates a state that shares the globals, roots and strings of a frozen one. */
lua_State *sf_open_child(const lua_State *parent) {
  LG *both = steadfast_lua_allocate(NULL, NULL, 0, sizeof(LG));
  lua_State *L = &both->l;
  global_State *g = &both->g;
  *g = *G(parent);
  g->parent = G(parent);
  g->mainthread = L;
  g->rootgc = obj2gco(L);
  g->sweepgc = &g->rootgc;
  g->uvhead.u.l.prev = g->uvhead.u.l.next = &g->uvhead;
  g->totalbytes = sizeof(LG);
  luaZ_initbuffer(L, &g->buff);
  L->next = NULL;
  L->tt = LUA_TTHREAD;
  L->marked = luaC_white(g) | bit2mask(FIXEDBIT, SFIXEDBIT);
  preinit_state(L, g);
  g->strt.hash = memset(luaM_newvector(L, MINSTRTABSIZE, GCObject *), 0, MINSTRTABSIZE * sizeof(GCObject *));
  g->strt.size = MINSTRTABSIZE;
  g->strt.nuse = 0;
  stack_init(L, L);
  *gt(L) = *gt(parent);
  memcpy(L->base, parent->base, SF_ROOTS * sizeof(TValue));
  L->top += SF_ROOTS;
  return L;
}

/* Compiles source text. Stores the function or the error message in `result`, and returns 0 on success. */
int sf_compile(lua_State *L, const char *text, size_t length, const char *name, TValue *result) {
  int status = luaL_loadbuffer(L, text, length, name);
  *result = *--L->top;
  return status;
}

/* Calls the function below `arguments` values on the stack. Stores its result or its error in `result`, and returns 0 on success. */
int sf_call(lua_State *L, int arguments, TValue *result) {
  sf.line = 1;
  int status = lua_pcall(L, arguments, 1, 1);
  *result = *--L->top;
  return status;
}

/* Makes every object of a state immutable. The collector of a child state neither visits nor frees them, because they are black. */
void sf_freeze(lua_State *L) {
  global_State *g = G(L);
  const lu_byte frozen = bit2mask(BLACKBIT, SF_FROZEN_BIT);
  sf_collect(L);
  for (GCObject *o = g->rootgc; o != obj2gco(L); o = o->gch.next) {
    o->gch.marked = frozen;
    if (o->gch.tt != LUA_TTABLE) continue;
    /* A table caches which metamethods it lacks. Fill that cache now, or the first script to use the table would pay for it. */
    for (TMS event = 0; event <= TM_EQ; event++) luaT_gettm(gco2h(o), event, g->tmname[event]);
  }
  for (int i = 0; i < g->strt.size; i++) {
    for (GCObject *o = g->strt.hash[i]; o != NULL; o = o->gch.next) o->gch.marked = frozen;
  }
}

struct sf_thread *sf_thread(void) { return &sf; }

TValue *sf_root(lua_State *L, int index) { return G(L)->mainthread->stack + 1 + index; }

TValue *sf_globals(lua_State *L) { return gt(L); }

/* Extends the stack by `count` slots, which the caller must fill. */
TValue *sf_push(lua_State *L, int count) {
  luaD_checkstack(L, count);
  L->top += count;
  if (L->ci->top < L->top) L->ci->top = L->top;
  return L->top - count;
}

TString *sf_string(lua_State *L, const char *bytes, size_t length) { return luaS_newlstr(L, bytes, length); }

Closure *sf_function(lua_State *L, void *function, const TValue *upvalue) {
  Closure *closure = luaF_newCclosure(L, 2, hvalue(gt(L)));
  closure->c.f = sf_call_rust;
  setpvalue(&closure->c.upvalue[0], function);
  closure->c.upvalue[1] = *upvalue;
  return closure;
}

Table *sf_table(lua_State *L, int array_length) { return luaH_new(L, array_length, 0); }

const TValue *sf_get(Table *table, const TValue *key) { return luaH_get(table, key); }

void sf_set(lua_State *L, Table *table, const TValue *key, const TValue *value) { *luaH_set(L, table, key) = *value; }

void sf_set_metatable(lua_State *L, Table *table, Table *metatable) {
  sf_check_writable(L, table);
  table->metatable = metatable;
}

int sf_is_frozen(const Table *table) { return testbit(table->marked, SF_FROZEN_BIT); }

int sf_has_hash_part(const Table *table) { return table->node != dummynode; }

/* Stores the first key and value at or after `position` in `entry`. Returns the position after them, or 0 if there are none. */
int sf_next(const Table *table, int position, TValue *entry) {
  for (; position < table->sizearray + sizenode(table); position++) {
    if (position < table->sizearray) {
      setnvalue(&entry[0], position + 1);
      entry[1] = table->array[position];
    } else {
      const Node *node = gnode(table, position - table->sizearray);
      entry[0] = *key2tval(node);
      entry[1] = *gval(node);
    }
    if (!ttisnil(&entry[1])) return position + 1;
  }
  return 0;
}
