//! Owns a Lua state, and gives safe access to its stack. The crate's other modules have no `unsafe` code.
//!
//! Lua raises an error with `longjmp`, which must not skip a Rust frame that has a destructor. The usual
//! remedy is a protected call around every operation, which costs several times as much as the operation.
//! This module makes sure instead that no operation can raise an error:
//!
//! - The allocator never refuses memory while Rust code runs. [`Stack`] checks the limit itself, so one
//!   growing table is all that can exceed it.
//! - Tables are accessed raw, and a key is checked before it is set. Scripts cannot create userdata, so the
//!   collector runs no finalizer.
//! - Lua code runs only in `lua_pcall`.
//!
//! *Invariant:* only `call_native` and `hook` raise an error, when all their other frames have ended.
//!
//! *Invariant:* a borrowed string stays on the stack. Arguments cannot be popped, and a borrow of any other
//! value excludes all changes to the stack.

#![expect(unsafe_code, reason = "a protected call for each operation would double the time of a script")]

use std::alloc::{Layout, alloc, dealloc, handle_alloc_error, realloc};
use std::any::Any;
use std::cell::{Cell, UnsafeCell};
use std::ffi::{CStr, c_int, c_void};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::ptr::{NonNull, null_mut};

use mlua_sys as ffi;

use crate::caller::Caller;
use crate::error::{Error, NO_MEMORY, Result, fail};
use crate::small_blocks::SmallBlocks;
use crate::watch::Watch;

/// The name of the code that a client has sent.
pub(crate) const CHUNK_NAME: &CStr = c"@user_script";
const INSTRUCTIONS_PER_CHECK: c_int = 1000;
/// The number of stack frames that are searched for the line of an error.
const FRAMES_MAX: c_int = 16;
/// The alignment of Lua's `L_Umaxalign`.
const ALIGNMENT: usize = 8;
/// The size of an element in a table's array.
const ELEMENT_BYTES: usize = 16;
/// Lua guarantees this many free slots to a function.
const FREE_SLOTS: usize = ffi::LUA_MINSTACK as usize;

/// The name and the body of a Lua function. All values that the body leaves on the stack are its results.
pub(crate) type Native = (&'static str, fn(&mut Stack<'_>) -> Result<()>);

/// A position on the stack, counted from 1.
pub(crate) type Slot = usize;

/// A value on the stack.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Item<'a> {
    Nil,
    /// `cjson.null`
    Null,
    Boolean(bool),
    Number(f64),
    Text(&'a [u8]),
    Table,
    /// The name of any other type.
    Other(&'static str),
}

/// The part of a state that its allocator and its functions reach.
#[derive(Default)]
struct Control {
    used_bytes: Cell<usize>,
    limit_bytes: Cell<usize>,
    is_lua_running: Cell<bool>,
    /// Only `allocate` uses it.
    small_blocks: UnsafeCell<SmallBlocks>,
    watch: Watch,
    /// Set only during [`Stack::call_for`], which borrows the caller.
    caller: Cell<Option<NonNull<Caller<'static>>>>,
    /// A panic waits here until Lua's frames have ended.
    panic: Cell<Option<Box<dyn Any + Send>>>,
}

pub(crate) struct Lua {
    state: *mut ffi::lua_State,
    control: NonNull<Control>,
    /// The number of values that stay at the bottom of the stack.
    kept: usize,
}

// SAFETY: a state belongs to no thread, and nothing outside this value points into it.
unsafe impl Send for Lua {}

impl Lua {
    pub(crate) fn new(limit_bytes: usize) -> Lua {
        let control = Box::new(Control { limit_bytes: limit_bytes.into(), ..Control::default() });
        let control = NonNull::from(Box::leak(control));
        // SAFETY: `control` outlives the state. The allocator does not fail yet, so the state is valid.
        unsafe {
            let state = ffi::lua_newstate(allocate, control.as_ptr().cast());
            ffi::lua_sethook(state, Some(hook), ffi::LUA_MASKCOUNT, INSTRUCTIONS_PER_CHECK);
            Lua { state, control, kept: 0 }
        }
    }

    pub(crate) fn used_bytes(&self) -> usize {
        // SAFETY: `control` lives until `drop`, and is never borrowed mutably.
        unsafe { self.control.as_ref() }.used_bytes.get()
    }

    /// Returns a stack whose arguments are the kept values.
    pub(crate) fn stack(&mut self) -> Stack<'_> {
        // SAFETY: no Lua code is running, and `&mut self` excludes any other stack.
        unsafe {
            ffi::lua_settop(self.state, self.kept as c_int);
            Stack { room: FREE_SLOTS.max(self.kept), ..Stack::of(self.state, "") }
        }
    }

    /// Keeps the values that the last stack has left.
    pub(crate) fn keep_values(&mut self) {
        // SAFETY: the state is valid.
        self.kept = unsafe { ffi::lua_gettop(self.state) } as usize;
    }
}

impl Drop for Lua {
    fn drop(&mut self) {
        // SAFETY: nothing uses the state afterwards, and only the state has used `control`.
        unsafe {
            ffi::lua_close(self.state);
            drop(Box::from_raw(self.control.as_ptr()));
        }
    }
}

unsafe extern "C" fn allocate(
    control: *mut c_void,
    old: *mut c_void,
    was: usize,
    size: usize,
) -> *mut c_void {
    // SAFETY: Lua passes the pointer of `Lua::new`, and either no block or one of `was` bytes from here. It
    // does not call this function again while it runs.
    unsafe {
        let control = &*control.cast::<Control>();
        let used = (control.used_bytes.get() - was).saturating_add(size);
        if size > was && used > control.limit_bytes.get() && control.is_lua_running.get() {
            return null_mut();
        }
        control.used_bytes.set(used);
        let layout = |size| Layout::from_size_align_unchecked(size, ALIGNMENT);
        let checked = |new: *mut u8| NonNull::new(new).unwrap_or_else(|| handle_alloc_error(layout(size)));
        let (small, old) = (&mut *control.small_blocks.get(), old.cast::<u8>());
        let is_small = small.contains(old);
        let new = match (size > 0).then(|| small.take(size)) {
            None => null_mut(),
            Some(Some(new)) => new.as_ptr(),
            Some(None) if was == 0 || is_small => checked(alloc(layout(size))).as_ptr(),
            Some(None) => return checked(realloc(old, layout(was), size)).as_ptr().cast(),
        };
        if let Some(old) = NonNull::new(old) {
            if size > 0 {
                new.copy_from_nonoverlapping(old.as_ptr(), was.min(size));
            }
            if is_small { small.put(old, was) } else { dealloc(old.as_ptr(), layout(was)) }
        }
        new.cast()
    }
}

unsafe extern "C-unwind" fn call_native(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: `push_native` has set the upvalue. This frame has no destructor.
    unsafe {
        let native = &*ffi::lua_touserdata(state, ffi::lua_upvalueindex(1)).cast::<Native>();
        let Some(results) = run_native(state, native) else { ffi::lua_error(state) };
        results
    }
}

unsafe extern "C-unwind" fn hook(state: *mut ffi::lua_State, _: *mut ffi::lua_Debug) {
    // SAFETY: Lua lets a hook use the stack and raise an error. This frame has no destructor.
    unsafe {
        if run_native(state, &("hook", |_| Ok(()))).is_none() {
            ffi::lua_error(state);
        }
    }
}

/// Checks the time limit and runs the function. Returns the number of its results, or `None` if it has left
/// an error on top of the stack.
///
/// # Safety
///
/// Lua must have called this function's caller with `state`.
unsafe fn run_native(state: *mut ffi::lua_State, (name, body): &Native) -> Option<c_int> {
    // SAFETY: the state is valid, and belongs to this function until it returns.
    let mut stack = unsafe { Stack::of(state, name) };
    let control = stack.control;
    control.is_lua_running.set(false);
    let ran = catch_unwind(AssertUnwindSafe(|| control.watch.check().and_then(|()| body(&mut stack))));
    let error = ran.unwrap_or_else(|panic| {
        control.panic.set(Some(panic));
        Err(control.watch.abort_for_panic())
    });
    let results = error.map_err(|error| stack.leave_error(error)).ok();
    control.is_lua_running.set(true);
    results.map(|()| (stack.top - stack.floor) as c_int)
}

/// The stack of one function. It begins with the function's arguments.
pub(crate) struct Stack<'s> {
    state: *mut ffi::lua_State,
    control: &'s Control,
    /// The name of the function, for its errors.
    pub name: &'static str,
    arguments: usize,
    /// The values up to this slot cannot be popped.
    floor: Slot,
    top: Slot,
    /// Lua has room for values up to this slot.
    room: Slot,
    /// No table may change meanwhile, because `lua_next` could raise an error.
    is_iterating: bool,
}

// SAFETY of all blocks below: the state is valid, `top` equals Lua's own, and `grow` precedes every push.
// Slots pass through `index` or `table_index`, and `shrink` precedes every pop.
impl<'s> Stack<'s> {
    /// # Safety
    ///
    /// The state must come from [`Lua::new`] or be one of its coroutines. Only this stack uses it in `'s`.
    unsafe fn of(state: *mut ffi::lua_State, name: &'static str) -> Stack<'s> {
        let mut control = null_mut();
        let (control, top) = unsafe {
            ffi::lua_getallocf(state, &raw mut control);
            (&*control.cast::<Control>(), ffi::lua_gettop(state) as usize)
        };
        let room = top + FREE_SLOTS;
        Stack { state, control, name, arguments: top, floor: top, top, room, is_iterating: false }
    }

    pub(crate) fn watch(&self) -> &'s Watch {
        &self.control.watch
    }

    pub(crate) fn memory_limit(&self) -> &'s Cell<usize> {
        &self.control.limit_bytes
    }

    pub(crate) fn argument_count(&self) -> usize {
        self.arguments
    }

    pub(crate) fn top(&self) -> Slot {
        self.top
    }

    fn index(&self, slot: Slot) -> c_int {
        assert!((1..=self.top).contains(&slot));
        slot as c_int
    }

    fn table_index(&self, slot: Slot) -> Result<c_int> {
        let is_table = unsafe { ffi::lua_type(self.state, self.index(slot)) } == ffi::LUA_TTABLE;
        if is_table { Ok(slot as c_int) } else { fail("table expected") }
    }

    /// Makes room for a new value that needs about this much memory.
    fn grow(&mut self, bytes: usize) -> Result<()> {
        self.check_memory(bytes)?;
        if self.top == self.room {
            if unsafe { ffi::lua_checkstack(self.state, 1) } == 0 {
                return fail("stack overflow (too many results)");
            }
            self.room += 1;
        }
        self.top += 1;
        Ok(())
    }

    fn shrink(&mut self, count: usize) {
        assert!(count <= self.top - self.floor);
        self.top -= count;
    }

    fn check_memory(&self, bytes: usize) -> Result<()> {
        let Control { used_bytes, limit_bytes, .. } = self.control;
        let is_over = bytes > 0 && bytes > limit_bytes.get().saturating_sub(used_bytes.get());
        if is_over { Err(Error::NoMemory) } else { Ok(()) }
    }

    /// # Safety
    ///
    /// The value must stay on the stack during `'a`.
    unsafe fn item<'a>(&self, slot: Slot) -> Item<'a> {
        let (state, index) = (self.state, self.index(slot));
        unsafe {
            match ffi::lua_type(state, index) {
                ffi::LUA_TSTRING => {
                    let mut length = 0;
                    let text = ffi::lua_tolstring(state, index, &raw mut length);
                    Item::Text(std::slice::from_raw_parts(text.cast(), length))
                }
                ffi::LUA_TNUMBER => Item::Number(ffi::lua_tonumber(state, index)),
                ffi::LUA_TNIL => Item::Nil,
                ffi::LUA_TBOOLEAN => Item::Boolean(ffi::lua_toboolean(state, index) != 0),
                ffi::LUA_TTABLE => Item::Table,
                ffi::LUA_TLIGHTUSERDATA => Item::Null,
                ffi::LUA_TFUNCTION => Item::Other("function"),
                _ => Item::Other("thread"),
            }
        }
    }

    pub(crate) fn get(&self, slot: Slot) -> Item<'_> {
        unsafe { self.item(slot) }
    }

    /// Returns nil for a missing argument.
    pub(crate) fn argument(&self, place: usize) -> Item<'s> {
        if place <= self.arguments { unsafe { self.item(place) } } else { Item::Nil }
    }

    /// Returns an argument that is a string, or a number that Lua then turns into one.
    pub(crate) fn argument_as_text(&mut self, place: usize) -> Option<&'s [u8]> {
        if let Item::Number(_) = self.argument(place) {
            unsafe { ffi::lua_tolstring(self.state, self.index(place), null_mut()) };
        }
        if let Item::Text(text) = self.argument(place) { Some(text) } else { None }
    }

    /// Returns an argument that is a number, or a string that Lua reads as one.
    pub(crate) fn argument_as_number(&self, place: usize) -> Option<f64> {
        let index = (place <= self.arguments).then(|| self.index(place))?;
        unsafe { (ffi::lua_isnumber(self.state, index) != 0).then(|| ffi::lua_tonumber(self.state, index)) }
    }

    pub(crate) fn pop(&mut self, count: usize) {
        self.shrink(count);
        unsafe { ffi::lua_settop(self.state, self.top as c_int) }
    }

    pub(crate) fn push_nil(&mut self) -> Result<()> {
        self.grow(0).map(|()| unsafe { ffi::lua_pushnil(self.state) })
    }

    pub(crate) fn push_null(&mut self) -> Result<()> {
        self.grow(0).map(|()| unsafe { ffi::lua_pushlightuserdata(self.state, null_mut()) })
    }

    pub(crate) fn push_boolean(&mut self, is: bool) -> Result<()> {
        self.grow(0).map(|()| unsafe { ffi::lua_pushboolean(self.state, is.into()) })
    }

    pub(crate) fn push_number(&mut self, number: f64) -> Result<()> {
        self.grow(0).map(|()| unsafe { ffi::lua_pushnumber(self.state, number) })
    }

    pub(crate) fn push_text(&mut self, text: &[u8]) -> Result<()> {
        // C wants a real address even for no bytes.
        let start = if text.is_empty() { c"".as_ptr() } else { text.as_ptr().cast() };
        self.grow(1 + text.len()).map(|()| unsafe { ffi::lua_pushlstring_(self.state, start, text.len()) })
    }

    pub(crate) fn replace_with_number(&mut self, slot: Slot, number: f64) -> Result<()> {
        assert!(slot > self.floor);
        let index = self.index(slot);
        self.push_number(number)?;
        self.shrink(1);
        unsafe { ffi::lua_replace(self.state, index) };
        Ok(())
    }

    pub(crate) fn push_copy(&mut self, slot: Slot) -> Result<()> {
        let index = self.index(slot);
        self.grow(0).map(|()| unsafe { ffi::lua_pushvalue(self.state, index) })
    }

    /// Pushes an empty table with room for a list of this length, and returns its slot.
    pub(crate) fn push_table(&mut self, length: usize) -> Result<Slot> {
        self.grow(length.saturating_add(1).saturating_mul(ELEMENT_BYTES))?;
        unsafe { ffi::lua_createtable(self.state, length as c_int, 0) };
        Ok(self.top)
    }

    pub(crate) fn push_native(&mut self, native: &'static Native) -> Result<()> {
        self.grow(1).map(|()| unsafe {
            ffi::lua_pushlightuserdata(self.state, std::ptr::from_ref(native).cast_mut().cast());
            ffi::lua_pushcclosure(self.state, call_native, 1);
        })
    }

    /// Pushes an element of a list, and returns its slot.
    pub(crate) fn push_element(&mut self, table: Slot, place: usize) -> Result<Slot> {
        let table = self.table_index(table)?;
        self.push_number(place as f64)?;
        unsafe { ffi::lua_rawget_(self.state, table) };
        Ok(self.top)
    }

    /// Pushes a field of a table, and returns its slot.
    pub(crate) fn push_field(&mut self, table: Slot, name: &[u8]) -> Result<Slot> {
        let table = self.table_index(table)?;
        self.push_text(name)?;
        unsafe { ffi::lua_rawget_(self.state, table) };
        Ok(self.top)
    }

    /// Pops a value into a list.
    pub(crate) fn set_element(&mut self, table: Slot, place: usize) -> Result<()> {
        let (table, place) = (self.table_index(table)?, c_int::try_from(place).or(Err(Error::NoMemory))?);
        assert!(!self.is_iterating);
        self.shrink(1);
        unsafe { ffi::lua_rawseti_(self.state, table, place) };
        self.check_memory(1)
    }

    /// Pops a value and the key below it into a table.
    pub(crate) fn set_field(&mut self, table: Slot) -> Result<()> {
        let table = self.table_index(table)?;
        match self.get(self.top - 1) {
            Item::Nil => return fail("table index is nil"),
            Item::Number(number) if number.is_nan() => return fail("table index is NaN"),
            _ => assert!(!self.is_iterating),
        }
        self.shrink(2);
        unsafe { ffi::lua_rawset(self.state, table) };
        self.check_memory(1)
    }

    /// Calls `visit` with the slots of each key and its value, and pops whatever it has pushed.
    pub(crate) fn for_each(
        &mut self,
        table: Slot,
        mut visit: impl FnMut(&mut Self, Slot, Slot) -> Result<()>,
    ) -> Result<()> {
        let (table, floor, was_iterating) = (self.table_index(table)?, self.floor, self.is_iterating);
        let (key, value) = (self.top + 1, self.top + 2);
        let mut visited = self.push_nil().and_then(|()| self.push_nil());
        (self.floor, self.is_iterating) = (self.top, true);
        while visited.is_ok() {
            unsafe { ffi::lua_settop(self.state, key as c_int) };
            if unsafe { ffi::lua_next(self.state, table) } == 0 {
                break;
            }
            self.top = value;
            visited = visit(self, key, value);
        }
        (self.top, self.floor, self.is_iterating) = (key - 1, floor, was_iterating);
        self.pop(0);
        visited
    }

    /// Opens Lua's base library, `table`, `string` and `math`. It omits `io`, `os`, `package` and `debug`.
    pub(crate) fn open_libraries(&mut self) -> Result<()> {
        for open in [ffi::luaopen_base, ffi::luaopen_table, ffi::luaopen_string, ffi::luaopen_math] {
            self.grow(1).map(|()| unsafe { ffi::lua_pushcfunction(self.state, open) })?;
            self.call(0, 0)?;
        }
        Ok(())
    }

    /// Compiles source code, and pushes it as a function. Without an `environment`, it sees Lua's globals.
    pub(crate) fn load(&mut self, code: &[u8], name: &CStr, environment: Option<Slot>) -> Result<()> {
        // Lua does not verify bytecode.
        if code.first() == ffi::LUA_SIGNATURE.first() {
            return fail("attempt to load a binary chunk");
        }
        // The parser does not protect the name from the collector.
        self.push_text(name.to_bytes())?;
        self.grow(0)?;
        let (state, start) = (self.state, code.as_ptr().cast());
        let status =
            self.limited(|| unsafe { ffi::luaL_loadbuffer(state, start, code.len(), name.as_ptr()) });
        self.shrink(1);
        unsafe { ffi::lua_remove(state, -2) };
        self.check_status(status)?;
        if let Some(environment) = environment {
            self.push_copy(self.table_index(environment)? as Slot)?;
            self.shrink(1);
            unsafe { ffi::lua_setfenv(state, -2) };
        }
        Ok(())
    }

    /// Pops a function and its arguments, calls it, and pushes this many results.
    pub(crate) fn call(&mut self, arguments: usize, results: usize) -> Result<()> {
        assert!(!self.is_iterating && results <= arguments + 1);
        self.shrink(arguments + 1);
        let state = self.state;
        let status =
            self.limited(|| unsafe { ffi::lua_pcall(state, arguments as c_int, results as c_int, 0) });
        self.top += if status == ffi::LUA_OK { results } else { 1 };
        if let Some(panic) = self.control.panic.take() {
            resume_unwind(panic);
        }
        self.check_status(status)
    }

    /// Like [`Stack::call`] with one result. Meanwhile, [`Stack::with_caller`] reaches the caller.
    pub(crate) fn call_for(&mut self, caller: &mut Caller<'_>, arguments: usize) -> Result<()> {
        self.control.caller.set(Some(NonNull::from(caller).cast()));
        let called = catch_unwind(AssertUnwindSafe(|| self.call(arguments, 1)));
        self.control.caller.set(None);
        called.unwrap_or_else(|panic| resume_unwind(panic))
    }

    pub(crate) fn with_caller(
        &mut self,
        work: impl FnOnce(&mut Self, &mut Caller<'_>) -> Result<()>,
    ) -> Result<()> {
        let Some(mut caller) = self.control.caller.take() else {
            return fail(format_args!("redis.{} can only be called inside a script invocation", self.name));
        };
        // `call_for` holds the borrow, and the empty cell excludes a second reference.
        let result = work(self, unsafe { caller.as_mut() });
        self.control.caller.set(Some(caller));
        result
    }

    /// Runs a protected function of Lua under the memory limit.
    fn limited(&self, protected: impl FnOnce() -> c_int) -> c_int {
        self.control.is_lua_running.set(true);
        let status = protected();
        self.control.is_lua_running.set(false);
        status
    }

    /// Pops the error of a failed protected function.
    fn check_status(&mut self, status: c_int) -> Result<()> {
        if status == ffi::LUA_OK {
            return Ok(());
        }
        let error = if let Item::Text(text) = self.get(self.top) { Error::of(text) } else { Error::of(b"") };
        self.pop(1);
        Err(error)
    }

    /// Puts an error on top of the stack, even beyond the memory limit. Nothing may use the stack afterwards.
    fn leave_error(&mut self, error: Error) {
        let text = match error {
            Error::Pushed if self.top > self.arguments => return,
            Error::Message(text) if let Some(line) = self.line() => format!("user_script:{line}: {text}"),
            Error::Message(text) => text.into(),
            Error::NoMemory => NO_MEMORY.to_owned(),
            Error::Aborted | Error::Pushed => "ended".to_owned(),
        };
        unsafe {
            ffi::lua_settop(self.state, self.arguments as c_int);
            ffi::lua_pushlstring_(self.state, text.as_ptr().cast(), text.len());
        }
    }

    /// Returns the script's current line. A tail call can make it unknown.
    pub(crate) fn line(&self) -> Option<u32> {
        (1..FRAMES_MAX).find_map(|level| unsafe {
            let mut frame: ffi::lua_Debug = std::mem::zeroed();
            let is_in_script = ffi::lua_getstack(self.state, level, &raw mut frame) != 0
                && ffi::lua_getinfo(self.state, c"Sl".as_ptr(), &raw mut frame) != 0
                && CStr::from_ptr(frame.source) == CHUNK_NAME;
            u32::try_from(frame.currentline).ok().filter(|_| is_in_script)
        })
    }
}
