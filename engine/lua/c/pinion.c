/*
** The patched Lua as one translation unit, followed by the functions that the patches and `src/ffi.rs` call.
**
** Invariant: Lua raises errors with longjmp, which must never cross a Rust frame. The exported functions therefore
** return a status, and a Rust callback returns before its error is raised.
**
** Absent on purpose: the io, os, debug and package libraries.
*/

#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <time.h>

#define PINION_DELIMITER_MAX (1 << 20)
#define PINION_PATTERN_DEPTH_MAX 2000
/* Steps between two pauses: about a millisecond in a script that calls commands constantly, and less otherwise. */
#define PINION_STEPS_PER_PAUSE 10000

#define pinion_check_writable(L, table) \
  do { if ((table)->is_frozen) luaG_runerror(L, "Attempt to modify a readonly table"); } while (0)
#define pinion_count_step(L) do { if (--G(L)->countdown <= 0) pinion_pause(L); } while (0)

/* For runs under AddressSanitizer: a full collection wherever Lua may collect, so that a missing reference shows at
** once. Each test has its own thread, and after its first 5,000 chances they become rare, so that long tests end. */
#ifdef PINION_FORCE_COLLECTION
static _Thread_local unsigned long pinion_chances;
#define pinion_force_collection(L) \
  if ((++pinion_chances < 5000 || (pinion_chances & (pinion_chances - 1)) == 0) && G(L)->GCthreshold != MAX_LUMEM) \
    luaC_fullgc(L)
#else
#define pinion_force_collection(L)
#endif

struct lua_State;
static void pinion_admit(struct lua_State *L, size_t bytes);
static void pinion_admit_table(struct lua_State *L, int new_elements, int nodes);
static void pinion_begin_parsing(struct lua_State *L, int first_byte, const char *name);
static int pinion_collect_if_due(struct lua_State *L);
static unsigned int pinion_hash(const char *text, size_t length);
static void pinion_pause(struct lua_State *L);

#define luaall_c
#include "lapi.c"
#include "lcode.c"
#include "ldebug.c"
#include "ldo.c"
#include "ldump.c"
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
#include "lundump.c"
#include "lvm.c"
#include "lzio.c"

#include "lauxlib.c"
#include "lbaselib.c"
#include "lmathlib.c"
#include "lstrlib.c"
#include "ltablib.c"

/* `Link` in `src/ffi.rs`. */
typedef struct Link {
  int (*call)(lua_State *L, struct Link *link, void *native, int arg_count);
  int (*pause)(struct Link *link);
  size_t limit_bytes;
  size_t held_bytes;
  size_t collect_bytes;
} Link;

#define LINK(L) ((Link *)G(L)->ud)

/* The statuses and the results of `Link.call` in `src/ffi.rs`. */
enum { DONE, FAILED, NO_MEMORY, NO_STACK };
enum { RAISE_VALUE = -1, RAISE_MESSAGE = -2, RAISE_MEMORY = -3, RAISE_ARGUMENT = -4 };

/* The layouts that `src/value.rs` reads. */
_Static_assert(sizeof(TValue) == 16 && offsetof(TValue, tt) == 8, "the layout of a value");
_Static_assert(sizeof(TString) == 24 && offsetof(TString, tsv.len) == 16, "the layout of a string");

/* The registry index of the globals. The host's indexes are positive. */
#define GLOBALS_INDEX 0

/* Memory */

static size_t used_bytes(lua_State *L) {
  return G(L)->totalbytes + LINK(L)->held_bytes;
}

/* Lua 5.1 cannot collect when an allocation fails, so a full collection runs when half of the room is used. */
static void schedule_collection(lua_State *L) {
  Link *link = LINK(L);
  size_t used = used_bytes(L), least = link->limit_bytes / 32;
  size_t half = link->limit_bytes > used ? (link->limit_bytes - used) / 2 : 0;
  link->collect_bytes = used + (half > least ? half : least);
}

static void collect(lua_State *L, void *unused) {
  luaZ_freebuffer(L, &G(L)->buff);
  luaC_fullgc(L);
  schedule_collection(L);
}

void pinion_collect(lua_State *L) {
  luaD_rawrunprotected(L, collect, NULL);
}

static int pinion_collect_if_due(lua_State *L) {
  if (used_bytes(L) < LINK(L)->collect_bytes) return 0;
  collect(L, NULL);
  return 1;
}

static void pinion_admit(lua_State *L, size_t bytes) {
  global_State *g = G(L);
  Link *link = LINK(L);
  size_t wanted = used_bytes(L) + bytes;
  if (wanted >= link->collect_bytes && g->GCthreshold > g->totalbytes) g->GCthreshold = g->totalbytes;
  if (wanted <= link->limit_bytes) return;
  /* An error outside a protected call would end the process. The collector allocates only to shrink a table. */
  if (L->errorJmp == NULL || (g->gcstate == GCSsweep && *g->sweepgc == NULL)) return;
  link->collect_bytes = 0;
  g->GCthreshold = 0;
  luaD_throw(L, LUA_ERRMEM);
}

static void pinion_admit_table(lua_State *L, int new_elements, int nodes) {
  if (new_elements > 0 && nodes > 0)
    pinion_admit(L, new_elements * sizeof(TValue) + (sizeof(Node) << ceillog2(nodes)));
}

void pinion_set_limit(lua_State *L, size_t bytes) {
  LINK(L)->limit_bytes = bytes;
  schedule_collection(L);
}

size_t pinion_used_bytes(lua_State *L) {
  return G(L)->totalbytes;
}

static void shrink(lua_State *L, void *unused) {
  stringtable *strings = &G(L)->strt;
  int size = strings->size;
  while (size > MINSTRTABSIZE && strings->nuse < (lu_int32)size / 4) size /= 2;
  if (size < strings->size) luaS_resize(L, size);
  luaD_reallocCI(L, BASIC_CI_SIZE);
  luaD_reallocstack(L, cast_int(L->ci->top - L->stack) + BASIC_STACK_SIZE);
}

/* Shrinks the structures that a collection only halves. No function may be running. */
void pinion_shrink(lua_State *L) {
  luaD_rawrunprotected(L, shrink, NULL);
}

/* The other patches */

/* A short string keeps Lua's hash, which reads all its bytes and determines the order of `pairs`. */
static unsigned int pinion_hash(const char *text, size_t length) {
  uint64_t hash = length, word;
  if (length < 32) {
    unsigned int h = length;
    while (length > 0) h ^= (h << 5) + (h >> 2) + (unsigned char)text[--length];
    return h;
  }
  for (size_t at = 0; at < length; at += 8) {
    memcpy(&word, text + (at + 8 <= length ? at : length - 8), 8);
    hash = (hash ^ word) * 0x9E3779B97F4A7C15u;
    hash ^= hash >> 32;
  }
  return (hash * 0x9E3779B97F4A7C15u) >> 32;
}

/* Refuses bytecode, which Lua does not verify, and pushes the chunk's name. */
static void pinion_begin_parsing(lua_State *L, int first_byte, const char *name) {
  if (first_byte == LUA_SIGNATURE[0]) {
    luaO_pushfstring(L, "binary chunks are not loaded");
    luaD_throw(L, LUA_ERRSYNTAX);
  }
  setsvalue2s(L, L->top, luaS_new(L, name));
  incr_top(L);
}

/* Once the host has stopped a script, every step raises an error, so catching it is of no use. */
static void pinion_pause(lua_State *L) {
  G(L)->countdown = 0;
  if (!LINK(L)->pause(LINK(L))) luaG_runerror(L, "script killed");
  G(L)->countdown = PINION_STEPS_PER_PAUSE;
}

/* The state */

/* Redis's `pcall`, which returns the text of an error table. */
static int pcall_with_text(lua_State *L) {
  int count = luaB_pcall(L);
  if (lua_toboolean(L, 1) || !lua_istable(L, 2)) return count;
  lua_pushliteral(L, "err");
  lua_rawget(L, 2);
  if (lua_type(L, 3) == LUA_TSTRING) lua_replace(L, 2);
  lua_settop(L, 2);
  return 2;
}

static int cpu_seconds(lua_State *L) {
  lua_pushnumber(L, (lua_Number)clock() / CLOCKS_PER_SEC);
  return 1;
}

static int open_libraries(lua_State *L) {
  static const luaL_Reg os[] = {{"clock", cpu_seconds}, {NULL, NULL}};
  static const lua_CFunction all[] = {luaopen_base, luaopen_math, luaopen_string, luaopen_table};
  for (size_t i = 0; i < sizeof all / sizeof *all; i++) {
    lua_pushcfunction(L, all[i]);
    lua_call(L, 0, 0);
  }
  luaL_register(L, "os", os);
  lua_register(L, "pcall", pcall_with_text);
  lua_pushvalue(L, LUA_GLOBALSINDEX);
  lua_rawseti(L, LUA_REGISTRYINDEX, GLOBALS_INDEX);
  return 0;
}

lua_State *pinion_open(lua_Alloc allocate, Link *link) {
  lua_State *L = lua_newstate(allocate, link);
  if (L == NULL) return NULL;
  G(L)->countdown = PINION_STEPS_PER_PAUSE;
  if (lua_cpcall(L, open_libraries, NULL) == 0) return L;
  lua_close(L);
  return NULL;
}

/* Empties the stack, and undoes `setfenv(0, ...)` and the settings of `collectgarbage`. */
void pinion_reset(lua_State *L) {
  global_State *g = G(L);
  L->top = L->base;
  setobj(L, gt(L), luaH_getnum(hvalue(registry(L)), GLOBALS_INDEX));
  g->countdown = PINION_STEPS_PER_PAUSE;
  g->gcpause = LUAI_GCPAUSE;
  g->gcstepmul = LUAI_GCMUL;
  if (g->GCthreshold > 2 * g->totalbytes) g->GCthreshold = 2 * g->totalbytes;
}

/* Reading */

const TValue *pinion_slot(lua_State *L, int offset) {
  return L->base + offset;
}

const TValue *pinion_bound(lua_State *L) {
  return L->ci == L->base_ci || curr_func(L)->c.nupvalues < 2 ? luaO_nilobject : &curr_func(L)->c.upvalue[1];
}

int pinion_parse_number(const char *text, lua_Number *number) {
  return luaO_str2d(text, number);
}

const TValue *pinion_element(Table *table, int index) {
  return luaH_getnum(table, index);
}

const TValue *pinion_field(Table *table, const char *name, size_t length) {
  if (table->node == dummynode) return luaO_nilobject;
  for (Node *node = hashpow2(table, pinion_hash(name, length)); node != NULL; node = gnext(node)) {
    /* In a weak table, the key of an entry without a value may have been freed. */
    if (ttisnil(gval(node))) continue;
    const TValue *key = key2tval(node);
    if (ttisstring(key) && tsvalue(key)->len == length && memcmp(svalue(key), name, length) == 0) return gval(node);
  }
  return luaO_nilobject;
}

/* The next entry from `*position` on, in the order of `pairs`; NULL at the end. */
const TValue *pinion_next(Table *table, int *position, TValue *key) {
  while (*position < table->sizearray) {
    const TValue *value = &table->array[(*position)++];
    if (ttisnil(value)) continue;
    setnvalue(key, *position);
    return value;
  }
  while (*position - table->sizearray < sizenode(table)) {
    Node *node = gnode(table, (*position)++ - table->sizearray);
    if (ttisnil(gval(node))) continue;
    *key = *key2tval(node);
    return gval(node);
  }
  return NULL;
}

/* The source of the function at a level of the call stack, and its line; NULL if there is no such level. */
const char *pinion_source(lua_State *L, int level, int *line) {
  lua_Debug frame;
  if (!lua_getstack(L, level, &frame)) return NULL;
  /* Lua allocates nothing to describe a function or a tail call. */
  lua_getinfo(L, "Sl", &frame);
  *line = frame.currentline;
  return frame.source;
}

/* Writing */

static int make_room(lua_State *L) {
  if (L->top < L->ci->top) return DONE;
  if (L->top - L->base >= LUAI_MAXCSTACK) return NO_STACK;
  return lua_checkstack(L, 1) ? DONE : NO_MEMORY;
}

/* Runs an operation that calls no function. If memory is short, collects garbage and tries once more. */
static int protect(lua_State *L, Pfunc operation, void *argument) {
  ptrdiff_t handler = L->errfunc, top = savestack(L, L->top);
  int status;
  L->errfunc = 0;
  status = luaD_rawrunprotected(L, operation, argument);
  if (status != 0) {
    L->top = restorestack(L, top);
    pinion_collect(L);
    status = luaD_rawrunprotected(L, operation, argument);
    if (status != 0) L->top = restorestack(L, top);
  }
  L->errfunc = handler;
  return status == 0 ? DONE : NO_MEMORY;
}

static int protect_push(lua_State *L, Pfunc operation, void *argument) {
  int status = make_room(L);
  return status == DONE ? protect(L, operation, argument) : status;
}

int pinion_push(lua_State *L, TValue value) {
  int status = make_room(L);
  if (status == DONE) *L->top++ = value;
  return status;
}

int pinion_push_kept(lua_State *L, int index) {
  return pinion_push(L, *luaH_getnum(hvalue(registry(L)), index));
}

void pinion_pop(lua_State *L, int count) {
  L->top -= count;
}

typedef struct Text { const char *start; size_t length; } Text;

static void push_string(lua_State *L, void *text) {
  lua_pushlstring(L, ((Text *)text)->start, ((Text *)text)->length);
}

int pinion_push_string(lua_State *L, const char *start, size_t length) {
  return protect_push(L, push_string, &(Text){start, length});
}

static void push_table(lua_State *L, void *sizes) {
  lua_createtable(L, ((int *)sizes)[0], ((int *)sizes)[1]);
}

int pinion_push_table(lua_State *L, int elements, int fields) {
  return protect_push(L, push_table, (int[]){elements, fields});
}

static int call_native(lua_State *L) {
  int result = LINK(L)->call(L, LINK(L), pvalue(&curr_func(L)->c.upvalue[0]), lua_gettop(L));
  if (result >= 0) return result;
  if (result == RAISE_MEMORY) luaD_throw(L, LUA_ERRMEM);
  if (result == RAISE_VALUE) return lua_error(L);
  if (result != RAISE_MESSAGE) return luaL_argerror(L, RAISE_ARGUMENT - result + 1, lua_tostring(L, -1));
  luaL_where(L, 1);
  lua_insert(L, -2);
  lua_concat(L, 2);
  return lua_error(L);
}

static void bind_native(lua_State *L, void *native) {
  Closure *closure = luaF_newCclosure(L, 2, hvalue(gt(L)));
  closure->c.f = call_native;
  setpvalue(&closure->c.upvalue[0], native);
  setobj2n(L, &closure->c.upvalue[1], L->top - 1);
  setclvalue(L, L->top - 1, closure);
}

/* Replaces the top value with a function that is bound to it. */
int pinion_bind_native(lua_State *L, void *native) {
  return protect(L, bind_native, native);
}

static void convert_to_string(lua_State *L, void *offset) {
  luaV_tostring(L, L->base + *(int *)offset);
}

int pinion_convert_to_string(lua_State *L, int offset) {
  return protect(L, convert_to_string, &offset);
}

typedef struct Store { Table *table; TValue key; } Store;

static void store(lua_State *L, void *argument) {
  Store *s = argument;
  TValue *slot = luaH_set(L, s->table, &s->key);
  setobj2t(L, slot, L->top - 1);
  luaC_barriert(L, s->table, L->top - 1);
}

/* Stores the top value, even in a frozen table, and pops `count` values. */
static int store_and_pop(lua_State *L, Table *table, TValue key, int count) {
  int status = protect(L, store, &(Store){table, key});
  L->top -= count;
  return status;
}

int pinion_set_element(lua_State *L, Table *table, int index) {
  TValue key;
  if (index >= 1 && index <= table->sizearray) {
    L->top--;
    setobj2t(L, &table->array[index - 1], L->top);
    luaC_barriert(L, table, L->top);
    return DONE;
  }
  setnvalue(&key, index);
  return store_and_pop(L, table, key, 1);
}

int pinion_set_entry(lua_State *L, Table *table) {
  return store_and_pop(L, table, L->top[-2], 2);
}

int pinion_keep(lua_State *L, int index) {
  return pinion_set_element(L, hvalue(registry(L)), index);
}

void pinion_freeze(Table *table) {
  table->is_frozen = 1;
}

/* Sets the environment of a kept function to the globals. */
void pinion_reset_environment(lua_State *L, int index) {
  Table *kept = hvalue(registry(L)), *globals = hvalue(luaH_getnum(kept, GLOBALS_INDEX));
  const TValue *function = luaH_getnum(kept, index);
  if (!ttisfunction(function)) return;
  clvalue(function)->l.env = globals;
  luaC_objbarrier(L, clvalue(function), globals);
}

/* Running */

static int status_of(int result) {
  return result == 0 ? DONE : result == LUA_ERRMEM ? NO_MEMORY : FAILED;
}

/* Pushes a compiled chunk or an error. The stack must have room for it. */
int pinion_compile(lua_State *L, const char *source, size_t length, const char *name) {
  return status_of(luaL_loadbuffer(L, source, length, name));
}

static size_t prototype_bytes(const Proto *p) {
  size_t bytes = sizeof(Proto) + p->sizecode * (sizeof(Instruction) + sizeof(int)) + p->sizek * sizeof(TValue);
  for (int i = 0; i < p->sizek; i++) bytes += ttisstring(&p->k[i]) ? sizestring(tsvalue(&p->k[i])) : 0;
  for (int i = 0; i < p->sizelocvars; i++) bytes += sizeof(LocVar) + sizestring(&p->locvars[i].varname->tsv);
  for (int i = 0; i < p->sizep; i++) bytes += sizeof(Proto *) + prototype_bytes(p->p[i]);
  return bytes + p->sizeupvalues * sizeof(TString *);
}

/* The size of the Lua function at the top. */
size_t pinion_function_bytes(lua_State *L) {
  return sizeof(Closure) + prototype_bytes(clvalue(L->top - 1)->l.p);
}

/* Replaces a function and its arguments with its result or error. The error handler is below the function. */
int pinion_call(lua_State *L, int arg_count) {
  return status_of(lua_pcall(L, arg_count, 1, -(arg_count + 2)));
}
