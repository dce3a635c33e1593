// Compares memory.c with the C library. The buffers border on pages without access, so a read beyond them ends the test.

#include <assert.h>
#include <string.h>
#include <sys/mman.h>

#include "memory.c"

enum { GUARD = 1 << 16, SIZE = 1 << 16, SPAN = 4096 };

void *__real_memcpy(void *to, const void *from, size_t length) {
    assert((uint8_t *)to + length <= (uint8_t *)from || (uint8_t *)from + length <= (uint8_t *)to);
    return memcpy(to, from, length);
}

static uint8_t *guarded(void) {
    uint8_t *all = mmap(0, SIZE + 2 * GUARD, PROT_NONE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    assert(all != MAP_FAILED && mprotect(all + GUARD, SIZE, PROT_READ | PROT_WRITE) == 0);
    return all + GUARD;
}

static int sign(int number) { return (number > 0) - (number < 0); }

static uint8_t pattern[SPAN], expected[SPAN];

static void check_move(uint8_t *span, size_t to, size_t from, size_t length) {
    memcpy(span, pattern, SPAN);
    memcpy(expected, pattern, SPAN);
    memmove(expected + to, expected + from, length);
    assert(__wrap_memmove(span + to, span + from, length) == span + to);
    assert(memcmp(span, expected, SPAN) == 0);
}

static void check_compare(uint8_t *left, uint8_t *right, size_t length) {
    memcpy(left, pattern, length);
    memcpy(right, pattern, length);
    assert(__wrap_memcmp(left, right, length) == 0);
    // From the end, so that later bytes differ too, in either direction.
    for (size_t at = length; at-- > 0;) {
        right[at] ^= at % 2 ? 0x80 : 0x01;
        assert(sign(__wrap_memcmp(left, right, length)) == sign(memcmp(left, right, length)));
        assert(sign(__wrap_memcmp(right, left, length)) == sign(memcmp(right, left, length)));
    }
}

int main(void) {
    uint8_t *start = guarded(), *end = guarded() + SIZE;
    uint32_t state = 1;
    for (size_t at = 0; at < SPAN; at++) pattern[at] = (state = state * 1664525 + 1013904223) >> 24;
    for (size_t length = 0; length < LONG_COPY_BYTES + 34; length += length == 130 ? LONG_COPY_BYTES - 132 : 1) {
        for (size_t distance = 0; distance < length + 18; distance++) {
            check_move(start, distance, 0, length);
            check_move(start, 0, distance, length);
            check_move(end - SPAN, SPAN - length, SPAN - length - distance, length);
            check_move(end - SPAN, SPAN - length - distance, SPAN - length, length);
        }
        check_compare(start, end - length, length);
    }
}
