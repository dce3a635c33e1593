//! The binary's allocator: mimalloc. This module has all of kvorum's unsafe code.
//!
//! mimalloc suits a member because one thread often frees what another one allocated: log entries (replica and log
//! writer) and memtables (applier and store). See docs/internals/adr/0006.

#![allow(unsafe_code, reason = "the allocator is a C library")]

use std::alloc::{GlobalAlloc, Layout};

use libmimalloc_sys::{
    mi_collect, mi_free, mi_malloc, mi_malloc_aligned, mi_realloc_aligned, mi_zalloc, mi_zalloc_aligned,
};

/// Every block has at least this alignment. mimalloc's functions for a given alignment are slower, and often take a
/// block of the next larger size.
const NATURAL_ALIGNMENT: usize = align_of::<usize>();

struct Mimalloc;

#[global_allocator]
static ALLOCATOR: Mimalloc = Mimalloc;

// SAFETY: mimalloc returns null or a block of the requested size and alignment, and any thread may free that block.
unsafe impl GlobalAlloc for Mimalloc {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: these functions accept any arguments.
        unsafe {
            match layout.align() {
                ..=NATURAL_ALIGNMENT => mi_malloc(layout.size()).cast(),
                alignment => mi_malloc_aligned(layout.size(), alignment).cast(),
            }
        }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: these functions accept any arguments.
        unsafe {
            match layout.align() {
                ..=NATURAL_ALIGNMENT => mi_zalloc(layout.size()).cast(),
                alignment => mi_zalloc_aligned(layout.size(), alignment).cast(),
            }
        }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // SAFETY: the caller passes a live block of this allocator.
        unsafe { mi_realloc_aligned(block.cast(), size, layout.align()).cast() }
    }

    unsafe fn dealloc(&self, block: *mut u8, _: Layout) {
        // SAFETY: the caller passes a live block of this allocator.
        unsafe { mi_free(block.cast()) }
    }
}

/// Keeps mimalloc from asking for huge pages. Rust's runtime allocates before `main`, so the loader calls this.
///
/// If the option were off when mimalloc starts, it would forbid huge pages to the process, and so to each job of `lock` and `exec`.
#[cfg(target_os = "linux")]
#[used]
#[unsafe(link_section = ".init_array")]
static ASK_FOR_NO_HUGE_PAGES: extern "C" fn() = {
    extern "C" fn turn_off() {
        // SAFETY: no other thread exists yet, and mimalloc ignores a second initialization.
        unsafe {
            libmimalloc_sys::mi_process_init();
            libmimalloc_sys::mi_option_disable(libmimalloc_sys::mi_option_allow_thp);
        }
    }
    turn_off
};

/// Returns freed memory to the system if its delay has passed.
pub fn purge_expired() {
    // SAFETY: any thread may call this at any time.
    unsafe { mi_collect(false) }
}

/// Returns freed memory to the system at once.
pub fn purge_all() {
    // SAFETY: any thread may call this at any time.
    unsafe { mi_collect(true) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_blocks_do_not_share_a_page() {
        // In a large page, the block would be rounded up to the size class of 320 KiB.
        let size = 272 * 1024;
        // SAFETY: the function accepts any size.
        let block_size = unsafe { libmimalloc_sys::mi_good_size(size) };
        assert_eq!(block_size, size.next_multiple_of(rustix::param::page_size()));
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn the_heap_is_not_marked_for_huge_pages() {
        let mappings = std::fs::read_to_string("/proc/self/smaps").unwrap();
        let holds_text = |line: &str| {
            let (start, rest) = line.split_once('-')?;
            let [start, end] = [start, rest.split_once(' ')?.0].map(|text| usize::from_str_radix(text, 16));
            Some((start.ok()?..end.ok()?).contains(&mappings.as_ptr().addr()))
        };
        let mut heap = mappings.lines().skip_while(|line| holds_text(line) != Some(true));
        let flags = heap.find(|line| line.starts_with("VmFlags:")).unwrap();
        assert!(!flags.contains(" hg"), "{flags}");
    }

    #[test]
    fn blocks_keep_their_alignment_and_content_when_they_grow() {
        for alignment in [1, 8, 16, 128, 4096] {
            for size in [1, 8, 24, 1000, 10_000, 100_000] {
                let layout = Layout::from_size_align(size, alignment).unwrap();
                let grown_layout = Layout::from_size_align(3 * size, alignment).unwrap();
                // SAFETY: no size is zero, and each block is used within its size and freed once.
                unsafe {
                    let dirty = ALLOCATOR.alloc(layout);
                    dirty.write_bytes(0xff, size);
                    ALLOCATOR.dealloc(dirty, layout);

                    let zeroed = ALLOCATOR.alloc_zeroed(layout);
                    let grown = ALLOCATOR.realloc(zeroed, layout, grown_layout.size());
                    assert_eq!(std::slice::from_raw_parts(grown, size), vec![0; size]);
                    ALLOCATOR.dealloc(grown, grown_layout);
                    assert_eq!(
                        [dirty, zeroed, grown].map(|block| block.addr() % alignment),
                        [0; 3]
                    );
                }
            }
        }
    }
}
