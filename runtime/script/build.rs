//! Compiles and links Lua 5.1 from the `lua-src` package, with the change in `src/string_hash.h`.

use std::env;

/// `lua.h` includes the file that `LUA_USER_H` names. The compiler runs in this package's directory.
const FLAGS: &str = "-DLUA_USER_H=<string_hash.h> -Isrc";

fn main() {
    println!("cargo::rerun-if-changed=src/string_hash.h");
    println!("cargo::rerun-if-env-changed=CFLAGS");
    let flags = format!("{} {FLAGS}", env::var("CFLAGS").unwrap_or_default());
    // SAFETY: this program has only one thread so far.
    #[expect(unsafe_code, reason = "`lua-src` takes compiler flags from the environment only")]
    unsafe {
        env::set_var("CFLAGS", flags);
    }

    let mut build = lua_src::Build::new();
    // With Lua's API checks enabled, its own `pcall` of a function with many results fails an assertion.
    build.debug(false);
    if env::var("OPT_LEVEL").is_ok_and(|level| level == "0") {
        build.opt_level("1");
    }
    let lua = build.build(lua_src::Lua51);

    println!("cargo::rustc-link-search=native={}", lua.lib_dir().display());
    // The linker sees this package before mlua-sys, which calls Lua, so it must keep every object.
    for library in lua.libs() {
        println!("cargo::rustc-link-lib=static:+whole-archive={library}");
    }
}
