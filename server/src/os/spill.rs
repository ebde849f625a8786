//! The server's global allocator. It uses the system allocator, and spills to a file-backed heap
//! when memory is nearly full.
//!
//! The memory budgets count bytes in use, but the kernel counts pages, and a page stays resident as
//! long as it holds one live value. For example, after half of a cache of small values has been
//! evicted, the budgets admit larger values that do not fit into any of the gaps. In anonymous
//! memory, those values would get the node OOM-killed, and the same would happen again during log
//! replay. File-backed pages avoid this, because the kernel can write them to disk. They are slow,
//! so the memory plan (`config/memory_plan.rs`) keeps a node below the threshold in normal
//! operation.
#![allow(unsafe_code)] // an allocator

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};
use std::{io, ptr};

use dlmalloc::Dlmalloc;
use rustix::fs::{FallocateFlags, fallocate};
use rustix::io::Errno;
use rustix::mm::{Advice, MapFlags, ProtFlags, madvise, mmap};

use super::allocator::release_memory;
use super::request_marks::count_allocation;

/// The minimum number of bytes that a thread allocates between two measurements of resident memory.
const MEASURE_INTERVAL_BYTES: usize = 128 << 10;
/// Free pages are returned to the OS before anything spills, which takes milliseconds. If less than
/// `RELEASE_GAIN_BYTES` are free afterwards, the next attempt waits until `RELEASE_INTERVAL_BYTES`
/// have spilled, or until four times `RELEASE_GAIN_BYTES` have been free.
const RELEASE_GAIN_BYTES: usize = 2 << 20;
const RELEASE_INTERVAL_BYTES: usize = 16 << 20;
/// The file grows and shrinks in steps of this size.
const FILE_STEP_BYTES: usize = 1 << 20;

/// The file can grow to this multiple of the limit, up to `FILE_BYTES_MAX` or twice the limit. Only
/// a node that is too small for the data of its cluster needs that much.
const FILE_SIZE_FACTOR: usize = 16;
const FILE_BYTES_MAX: usize = 4 << 30;

/// The bytes that are allocated in the file now, and their peak.
static SPILLED_BYTES: [AtomicUsize; 2] = [const { AtomicUsize::new(0) }; 2];

static HAS_FILE: AtomicBool = AtomicBool::new(false);

/// Returns whether this process has a file to allocate in.
pub(super) fn has_file() -> bool {
    HAS_FILE.load(Relaxed)
}

/// Returns the bytes that this process has allocated in the file, and their peak.
pub(super) fn spilled_bytes() -> (u64, u64) {
    (SPILLED_BYTES[0].load(Relaxed) as u64, SPILLED_BYTES[1].load(Relaxed) as u64)
}

fn count_spilled(old: usize, new: usize) {
    let added = new.wrapping_sub(old);
    let now = SPILLED_BYTES[0].fetch_add(added, Relaxed).wrapping_add(added);
    SPILLED_BYTES[1].fetch_max(now, Relaxed);
}

thread_local! {
    /// Bytes that this thread may allocate in ordinary memory before it measures again.
    static MEMORY_CREDIT: Cell<usize> = const { Cell::new(0) };
    /// Bytes that this thread may allocate in the file before it measures again.
    static FILE_CREDIT: Cell<usize> = const { Cell::new(0) };
}

/// Forwards allocations to the system allocator. After [`Self::set_limit`], allocations that would
/// bring the process above the limit are placed in an unnamed file. If the file cannot grow,
/// they fall back to the system allocator.
#[derive(Default)]
pub struct SpillingAllocator {
    spill: OnceLock<SpillHeap>,
    /// The address range of the file's mapping. The length is 0 until the file is mapped.
    start: AtomicUsize,
    length: AtomicUsize,
}

/// The file-backed heap and the state that decides when to use it. It runs inside the allocator, so
/// it must never allocate.
struct SpillHeap {
    /// `None` if the process may not create a file.
    heap: Option<Mutex<Dlmalloc<MappedFile>>>,
    /// The target upper bound on the process's resident anonymous memory, in bytes.
    resident_max: AtomicUsize,
    statm: File,
    /// Bytes that may spill before free pages are returned to the OS again.
    until_release: AtomicUsize,
}

impl SpillingAllocator {
    /// Returns an allocator without a limit.
    pub const fn new() -> Self {
        Self { spill: OnceLock::new(), start: AtomicUsize::new(0), length: AtomicUsize::new(0) }
    }

    /// Sets the limit on resident anonymous memory in bytes, and creates the file in `dir`. Without
    /// a directory, the allocator only returns free pages to the OS at the limit. Call this before
    /// other threads start. Does nothing if `bytes` is 0 or a limit is already set. Also does nothing
    /// on macOS, which has no cgroups and swaps instead of killing the process.
    ///
    /// # Errors
    /// The file cannot be created or mapped, or the system has no `/proc`. The allocator then has
    /// no limit.
    pub fn set_limit(&self, bytes: u64, dir: Option<&Path>) -> io::Result<()> {
        let bytes = usize::try_from(bytes).map_err(io::Error::other)?;
        if !cfg!(target_os = "linux") || bytes == 0 || self.spill.get().is_some() {
            return Ok(());
        }
        let statm = File::open("/proc/self/statm")?;
        let capacity =
            bytes.saturating_mul(FILE_SIZE_FACTOR).clamp(64 * FILE_STEP_BYTES, FILE_BYTES_MAX);
        let create = |dir| MappedFile::create(dir, capacity.max(bytes.saturating_mul(2)));
        let heap = dir.map(create).transpose()?.map(|file| {
            self.start.store(file.start, Relaxed);
            self.length.store(file.capacity, Relaxed);
            let mut heap = Dlmalloc::new_with_allocator(file);
            heap.set_granularity(FILE_STEP_BYTES);
            Mutex::new(heap)
        });
        HAS_FILE.store(heap.is_some(), Relaxed);
        let (resident_max, until_release) = (AtomicUsize::new(bytes), AtomicUsize::new(0));
        self.spill.get_or_init(|| SpillHeap { heap, resident_max, statm, until_release });
        MEMORY_CREDIT.set(0);
        Ok(())
    }

    /// Lowers the limit, for a process that keeps most of its heap in the file.
    pub(super) fn lower_limit(&self, bytes: u64) {
        let Some(spill) = self.spill.get() else { return };
        spill.resident_max.fetch_min(bytes as usize, Relaxed);
        MEMORY_CREDIT.set(0);
        // Otherwise each page fault reads up to megabytes, and evicts as much.
        let start = ptr::with_exposed_provenance_mut(self.start.load(Relaxed));
        // SAFETY: this is the range of the mapping, and the advice does not change its contents.
        let _ = unsafe { madvise(start, self.length.load(Relaxed), Advice::Random) };
    }

    /// Returns the file-backed heap if an allocation of `bytes` does not fit in memory.
    #[inline]
    fn spill_for(&self, bytes: usize) -> Option<&SpillHeap> {
        count_allocation(bytes);
        if use_credit(&MEMORY_CREDIT, bytes) {
            None
        } else {
            self.spill.get().filter(|spill| spill.is_needed(bytes))
        }
    }

    /// Returns the file-backed heap if it holds `block`.
    #[inline]
    fn spill_of(&self, block: *mut u8) -> Option<&SpillHeap> {
        let is_inside =
            block.addr().wrapping_sub(self.start.load(Relaxed)) < self.length.load(Relaxed);
        if is_inside { self.spill.get() } else { None }
    }

    /// Copies `block` into `new` and frees `block`. Does nothing if `new` is null.
    ///
    /// # Safety
    /// The requirements of [`GlobalAlloc::realloc`] apply. `new` must be null or a different block
    /// of `size` bytes.
    #[cold]
    unsafe fn relocate(
        &self,
        block: *mut u8,
        layout: Layout,
        new: *mut u8,
        size: usize,
    ) -> *mut u8 {
        if !new.is_null() {
            unsafe {
                ptr::copy_nonoverlapping(block, new, layout.size().min(size));
                self.dealloc(block, layout);
            }
        }
        new
    }
}

#[inline]
fn use_credit(credit: &'static std::thread::LocalKey<Cell<usize>>, bytes: usize) -> bool {
    credit.get().checked_sub(bytes).map(|left| credit.set(left)).is_some()
}

impl SpillHeap {
    #[cold]
    fn is_needed(&self, bytes: usize) -> bool {
        let is_decided = use_credit(&FILE_CREDIT, bytes);
        if !is_decided && self.fits(bytes) {
            return false;
        }
        if self.until_release.try_update(Relaxed, Relaxed, |left| left.checked_sub(bytes)).is_ok() {
            return true;
        }
        release_memory();
        let has_gained = self.fits(bytes.saturating_add(RELEASE_GAIN_BYTES));
        self.until_release.store(if has_gained { 0 } else { RELEASE_INTERVAL_BYTES }, Relaxed);
        !has_gained && !self.fits(bytes)
    }

    /// Measures resident memory and resets this thread's credits. Returns whether an allocation of
    /// `bytes` fits in memory.
    fn fits(&self, bytes: usize) -> bool {
        let left = self.resident_max.load(Relaxed).saturating_sub(self.anonymous_bytes());
        let after = left.checked_sub(bytes);
        if left >= 4 * RELEASE_GAIN_BYTES && after.is_some() {
            self.until_release.store(0, Relaxed);
        }
        // Claim only a fraction of the remaining memory, because other threads allocate too.
        MEMORY_CREDIT.set(after.map_or(0, |after| (after / 8).max(MEASURE_INTERVAL_BYTES)));
        FILE_CREDIT.set(if left == 0 { MEASURE_INTERVAL_BYTES } else { 0 });
        after.is_some()
    }

    /// Returns the resident anonymous memory of this process in bytes, or 0 if it cannot be read.
    fn anonymous_bytes(&self) -> usize {
        let mut buffer = [0; 128];
        let length = self.statm.read_at(&mut buffer, 0).unwrap_or(0);
        let text = str::from_utf8(&buffer[..length]).unwrap_or_default();
        let pages =
            |field| text.split(' ').nth(field).and_then(|value| value.parse::<usize>().ok());
        let (resident, file_backed) = (pages(1).unwrap_or(0), pages(2).unwrap_or(0));
        resident.saturating_sub(file_backed) * page_size()
    }

    fn heap(&self) -> MutexGuard<'_, Dlmalloc<MappedFile>> {
        let heap = self.heap.as_ref().expect("only a process with a file has blocks in it");
        heap.lock().unwrap_or_else(PoisonError::into_inner)
    }

    #[cold]
    fn alloc(&self, layout: Layout) -> Option<*mut u8> {
        self.heap.as_ref()?;
        // SAFETY: size and alignment come from a layout.
        let block = unsafe { self.heap().malloc(layout.size(), layout.align()) };
        Some(block).filter(|block| !block.is_null()).inspect(|_| count_spilled(0, layout.size()))
    }

    /// # Safety
    /// `block` was allocated in this heap with `layout`, and is not used again.
    #[cold]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        unsafe { self.heap().free(block, layout.size(), layout.align()) };
        count_spilled(layout.size(), 0);
    }
}

// In the `dev` profile, `#[inline]` would compile these methods in the binary's crate, which is not
// optimized.
//
// SAFETY: every block comes from either the system allocator or the file-backed heap, and its
// address identifies which. A block is always returned to the heap that it came from, with the
// caller's layout.
unsafe impl GlobalAlloc for SpillingAllocator {
    #[cfg_attr(not(debug_assertions), inline)]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        let spilled = self.spill_for(layout.size()).and_then(|spill| spill.alloc(layout));
        spilled.unwrap_or_else(|| unsafe { System.alloc(layout) })
    }

    #[cfg_attr(not(debug_assertions), inline)]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // Unlike calloc, this makes the pages resident before the next measurement.
        let block = unsafe { std::hint::black_box(self.alloc(layout)) };
        if !block.is_null() {
            unsafe { block.write_bytes(0, layout.size()) };
        }
        block
    }

    #[cfg_attr(not(debug_assertions), inline)]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        let new_layout = unsafe { Layout::from_size_align_unchecked(size, layout.align()) };
        if let Some(spill) = self.spill_of(block) {
            count_allocation(size.saturating_sub(layout.size()));
            let new = unsafe { spill.heap().realloc(block, layout.size(), layout.align(), size) };
            if new.is_null() {
                return unsafe { self.relocate(block, layout, System.alloc(new_layout), size) };
            }
            count_spilled(layout.size(), size);
            return new;
        }
        // The system allocator may have to copy the block, so count the whole new size.
        let spill = if size > layout.size() { self.spill_for(size) } else { None };
        match spill.and_then(|spill| spill.alloc(new_layout)) {
            Some(new) => unsafe { self.relocate(block, layout, new, size) },
            None => unsafe { System.realloc(block, layout, size) },
        }
    }

    #[cfg_attr(not(debug_assertions), inline)]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        match self.spill_of(block) {
            Some(spill) => unsafe { spill.dealloc(block, layout) },
            None => unsafe { System.dealloc(block, layout) },
        }
    }
}

/// An unnamed file that is mapped for the life of the process. It grows and shrinks at its end,
/// like the heap of `sbrk`.
struct MappedFile {
    file: File,
    /// Address and length of the mapping. Only the first `used` bytes exist in the file.
    start: usize,
    capacity: usize,
    used: Cell<usize>,
}

impl MappedFile {
    fn create(dir: &Path, capacity: usize) -> io::Result<Self> {
        let file = tempfile::tempfile_in(dir)?;
        // Other errors, such as a full disk, may have ended by the time that the file is needed.
        if fallocate(&file, FallocateFlags::empty(), 0, 1) == Err(Errno::OPNOTSUPP) {
            return Err(io::Error::other("its file system cannot reserve space (fallocate)"));
        }
        file.set_len(0)?;
        let protection = ProtFlags::READ | ProtFlags::WRITE;
        // SAFETY: the kernel chooses an unused address, and the file has no name that another
        // process could open.
        let start =
            unsafe { mmap(ptr::null_mut(), capacity, protection, MapFlags::SHARED, &file, 0) }?;
        Ok(Self { file, start: start.expose_provenance(), capacity, used: Cell::new(0) })
    }
}

// SAFETY: `alloc` returns non-overlapping ranges of the mapping that exist in the file. Only the
// tail of the last range is ever released.
unsafe impl dlmalloc::Allocator for MappedFile {
    fn alloc(&self, size: usize) -> (*mut u8, usize, u32) {
        let used = self.used.get();
        // Reserve the disk space now. Otherwise a later write to this memory would kill the process
        // if the disk were full.
        let reserve = || fallocate(&self.file, FallocateFlags::empty(), used as u64, size as u64);
        if size > self.capacity - used {
            return (ptr::null_mut(), 0, 0);
        }
        if rustix::io::retry_on_intr(reserve).is_err() {
            // A failed call may have reserved some space. Release it, because the log needs it.
            let _ = self.file.set_len(used as u64);
            return (ptr::null_mut(), 0, 0);
        }
        self.used.set(used + size);
        (ptr::with_exposed_provenance_mut(self.start + used), size, 0)
    }

    fn remap(&self, _block: *mut u8, _old: usize, _new: usize, _can_move: bool) -> *mut u8 {
        ptr::null_mut()
    }

    fn free_part(&self, block: *mut u8, old: usize, new: usize) -> bool {
        let offset = block.addr() - self.start;
        let is_freed =
            offset + old == self.used.get() && self.file.set_len((offset + new) as u64).is_ok();
        if is_freed {
            self.used.set(offset + new);
        }
        is_freed
    }

    fn free(&self, block: *mut u8, size: usize) -> bool {
        self.free_part(block, size, 0)
    }

    fn can_release_part(&self, _flags: u32) -> bool {
        true
    }

    fn allocates_zeros(&self) -> bool {
        true
    }

    fn page_size(&self) -> usize {
        page_size()
    }
}

/// Returns the page size. Avoids the `rustix` implementation, which crashes under Valgrind.
/// Valgrind is used to count this allocator's instructions.
fn page_size() -> usize {
    // SAFETY: `sysconf` has no preconditions.
    unsafe { libc::sysconf(libc::_SC_PAGESIZE) as usize }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn layout(bytes: usize) -> Layout {
        Layout::from_size_align(bytes, 8).expect("the size is small")
    }

    /// A block keeps its contents when it moves to the file, grows there, and moves back because
    /// the file is full.
    #[test]
    #[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: /proc")]
    fn blocks_move_to_the_file_when_memory_is_full() {
        let (allocator, dir) = (SpillingAllocator::new(), tempfile::tempdir().unwrap());
        let file_bytes =
            || allocator.spill.get().unwrap().heap().allocator().file.metadata().unwrap().len();
        // SAFETY: the block is used within its current size, and freed once.
        unsafe {
            let (mut block, mut size) = (allocator.alloc(layout(1000)), 1000);
            block.write_bytes(7, size);
            allocator.set_limit(1, Some(dir.path())).unwrap();
            assert_eq!(dir.path().read_dir().unwrap().count(), 0, "the file has no name");
            for (next, is_in_file) in [(2000, true), (8 << 20, true), (100 << 20, false)] {
                (block, size) = (allocator.realloc(block, layout(size), next), next);
                assert_eq!(std::slice::from_raw_parts(block, 1000), [7; 1000]);
                block.add(size - 1).write(7);
                assert_eq!(allocator.spill_of(block).is_some(), is_in_file, "{size} bytes");
                assert_eq!(spilled_bytes().0, if is_in_file { size as u64 } else { 0 });
            }
            assert_eq!(spilled_bytes().1, 8 << 20);
            allocator.dealloc(block, layout(size));
            assert!(file_bytes() < 4 << 20, "the file has shrunk again");
            let zeroed = allocator.alloc_zeroed(layout(2000));
            assert_eq!(std::slice::from_raw_parts(zeroed, 2000), [0; 2000]);
            allocator.dealloc(zeroed, layout(2000));
        }
    }

    #[test]
    #[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: /proc")]
    fn blocks_stay_in_memory_if_they_fit() {
        let (allocator, dir) = (SpillingAllocator::new(), tempfile::tempdir().unwrap());
        assert!(allocator.set_limit(1, Some(&dir.path().join("missing"))).is_err());
        allocator.set_limit(1 << 40, Some(dir.path())).unwrap();
        // SAFETY: the block is freed once.
        unsafe {
            let block = allocator.alloc(layout(4 << 20));
            assert!(allocator.spill_of(block).is_none());
            allocator.dealloc(block, layout(4 << 20));
        }
    }
}
