//! Pinion's changes to Lua 5.1.5. The functions named `pinion_*` are in `c/pinion.c`.
//!
//! `docs/reference/scripts.md` lists the security advisories that these changes address.

/// Replaces `old`, which must occur exactly once in `file`, with `new`. In `new`, `$0` stands for `old`.
pub struct Patch {
    pub file: &'static str,
    pub old: &'static str,
    pub new: &'static str,
}

const fn patch(file: &'static str, old: &'static str, new: &'static str) -> Patch {
    Patch { file, old, new }
}

pub const ALL: &[Patch] = &[
    // CVE-2025-49844: the collector could free a chunk's name during parsing. The name now stays on the stack.
    patch(
        "ldo.c",
        "  tf = ((c == LUA_SIGNATURE[0]) ? luaU_undump : luaY_parser)(L, p->z,",
        "  pinion_begin_parsing(L, c, p->name);\n  tf = luaY_parser(L, p->z,",
    ),
    patch("ldo.c", "  cl = luaF_newLclosure(L, tf->nups, hvalue(gt(L)));", "  L->top--;\n$0"),
    // CVE-2025-46817: the size of `unpack`'s range, and an index minus one, could overflow.
    patch("lbaselib.c", "  n = e - i + 1;", "  n = (long long)e - i < LUAI_MAXCSTACK ? e - i + 1 : 0;"),
    patch("ltable.c", "cast(unsigned int, key-1) <", "cast(unsigned int, key) - 1u <"),
    // CVE-2025-46819: the length of a long string's delimiter could overflow.
    patch(
        "llex.c",
        "    count++;",
        "    if (++count > PINION_DELIMITER_MAX) luaX_lexerror(ls, \"long string delimiter too long\", 0);",
    ),
    // CVE-2024-46981: there are no finalizers. They would also run one script's code during another script.
    patch("lgc.c", "fasttm(L, gco2u(curr)->metatable, TM_GC) == NULL", "1"),
    // CVE-2022-24735, CVE-2022-24736 and CVE-2025-46818: the tables that scripts share are read-only.
    patch("lobject.h", "  lu_byte lsizenode;", "  lu_byte is_frozen;\n$0"),
    patch("ltable.c", "  t->metatable = NULL;", "$0\n  t->is_frozen = 0;"),
    patch("lvm.c", "      TValue *oldval = luaH_set(L, h, key);", "      pinion_check_writable(L, h);\n$0"),
    patch("lapi.c", "  setobj2t(L, luaH_set(L, hvalue(t),", "  pinion_check_writable(L, hvalue(t));\n$0"),
    patch("lapi.c", "  setobj2t(L, luaH_setnum(L, hvalue(o),", "  pinion_check_writable(L, hvalue(o));\n$0"),
    patch("lapi.c", "      hvalue(obj)->metatable = mt;", "      pinion_check_writable(L, hvalue(obj));\n$0"),
    // Lua hashes at most 32 bytes of a string, so similar strings collide.
    patch("lstring.c", "  unsigned int h = cast(unsigned int, l);", "  unsigned int h = pinion_hash(str, l);"),
    patch(
        "lstring.c",
        "  for (l1=l; l1>=step; l1-=step)  /* compute hash */
    h = h ^ ((h<<5)+(h>>2)+cast(unsigned char, str[l1-1]));",
        "",
    ),
    patch("lstring.c", "if (ts->tsv.len == l &&", "if (ts->tsv.hash == h && ts->tsv.len == l &&"),
    // Pattern matching recurses once for each quantifier and capture.
    patch("lstrlib.c", "  int level;  /* total", "  int depth;\n$0"),
    patch("lstrlib.c", "      ms.level = 0;\n      if ((res=", "      ms.depth = 0;\n$0"),
    patch("lstrlib.c", "    if ((e = match(&ms, src, p)) != NULL) {", "    ms.depth = 0;\n$0"),
    patch("lstrlib.c", "    e = match(&ms, src, p);", "    ms.depth = 0;\n$0"),
    patch(
        "lstrlib.c",
        "static const char *match (MatchState *ms, const char *s, const char *p) {",
        "static const char *match_items (MatchState *ms, const char *s, const char *p);
        $0
          if (++ms->depth > PINION_PATTERN_DEPTH_MAX) luaL_error(ms->L, \"pattern too complex\");
          pinion_count_step(ms->L);
          s = match_items(ms, s, p);
          ms->depth--;
          return s;
        }
        static const char *match_items (MatchState *ms, const char *s, const char *p) {",
    ),
    // One countdown for all coroutines replaces the debug hook. The library loops that can run for long count too.
    patch("lstate.h", "  int gcpause;", "  int countdown;\n$0"),
    patch(
        "lvm.c",
        "    if ((L->hookmask & (LUA_MASKLINE | LUA_MASKCOUNT)) &&",
        "    if (__builtin_expect(--G(L)->countdown <= 0, 0)) { L->savedpc = pc; pinion_pause(L); }\n    if (0 &&",
    ),
    patch("ltablib.c", "        lua_rawgeti(L, 1, i-1);", "        pinion_count_step(L);\n$0"),
    patch("ltablib.c", "static int sort_comp (lua_State *L, int a, int b) {", "$0\n  pinion_count_step(L);"),
    // No change: `make_room` relies on `lua_checkstack` catching errors, which `lua-src` adds to stock Lua.
    patch("lapi.c", "luaD_rawrunprotected(L, &growstack, &size)", "$0"),
    // Forced collections, for tests.
    patch("lgc.h", "#define luaC_checkGC(L) {", "$0 pinion_force_collection(L);"),
    // The memory limit.
    patch("lmem.c", "  block = (*g->frealloc)", "  if (nsize > osize) pinion_admit(L, nsize - osize);\n$0"),
    patch("lgc.c", "  g->gcdept += g->totalbytes - g->GCthreshold;", "  if (pinion_collect_if_due(L)) return;\n$0"),
    // A table would lose entries if its array could grow and its hash part then could not.
    patch("ltable.c", "  if (nasize > oldasize)", "  pinion_admit_table(L, nasize - oldasize, nhsize);\n$0"),
];
