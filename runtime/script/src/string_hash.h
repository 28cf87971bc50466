/*
 * Makes Lua hash every byte of a string, as the Lua in Redis does.
 *
 * Lua 5.1 interns all strings, but hashes at most 32 bytes of each. Records that differ only in an id
 * therefore collide, and a script that reads many of them takes quadratic time. These are the lines in
 * luaS_newlstr (lstring.c of Lua 5.1.5, Copyright (C) 1994-2012 Lua.org, PUC-Rio, MIT licence):
 *
 *   78  size_t step = (l>>5)+1;
 *   80  for (l1=l; l1>=step; l1-=step)
 *
 * The macros below rename the variable in line 78 and replace it with 1 in line 80, so that we need no copy
 * of Lua's source. If the lines ever move, lstring.c does not compile.
 */
#ifdef lstring_c

#define step STEP_AT(__LINE__)
#define STEP_AT(line) STEP_PASTE(line)
#define STEP_PASTE(line) STEP_IN_LINE_##line
#define STEP_IN_LINE_78 unused_step
#define STEP_IN_LINE_80 1

#endif
