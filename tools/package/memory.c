// memcpy, memmove and memcmp of the static program; the linker's --wrap puts them in place of musl's.
//
// musl compares one byte at a time. On x86-64 it also starts every copy with a string instruction, which costs more than
// copying a key does, and copies backwards byte by byte. A member copies and compares short strings all the time.
// memory_test.c checks every short length, alignment and overlap.

#include <stddef.h>
#include <stdint.h>

_Static_assert(__BYTE_ORDER__ == __ORDER_LITTLE_ENDIAN__, "order() swaps bytes");

// Types that may have any address, and may alias anything.
typedef uint8_t block __attribute__((vector_size(16), aligned(1), may_alias));
typedef uint64_t word __attribute__((aligned(1), may_alias));
typedef uint32_t half __attribute__((aligned(1), may_alias));
#define AT(type, address) (*(type *)(address))

// From this length on, the start of a string instruction pays off.
enum { LONG_COPY_BYTES = 1024 };

void *__real_memcpy(void *to, const void *from, size_t length);

// Copies between one and two values of the type. Both are read before either is written, so the ranges may overlap.
#define COPY_ENDS(type)                                                           \
    do {                                                                          \
        type first = AT(type, from), last = AT(type, from + length - sizeof(type)); \
        AT(type, to) = first;                                                     \
        AT(type, to + length - sizeof(type)) = last;                              \
    } while (0)

typedef struct {
    block low, high;
} pair;

static inline pair load(const uint8_t *from) { return (pair){AT(block, from), AT(block, from + 16)}; }

static inline void store(uint8_t *to, pair value) {
    AT(block, to) = value.low;
    AT(block, to + 16) = value.high;
}

void *__wrap_memmove(void *destination, const void *source, size_t length) {
    uint8_t *to = destination;
    const uint8_t *from = source;
    if (length <= 32) {
        if (length >= 16) {
            COPY_ENDS(block);
        } else if (length >= 8) {
            COPY_ENDS(word);
        } else if (length >= 4) {
            COPY_ENDS(half);
        } else if (length > 0) {
            uint8_t first = from[0], middle = from[length / 2], last = from[length - 1];
            to[0] = first, to[length / 2] = middle, to[length - 1] = last;
        }
    } else if ((uintptr_t)to - (uintptr_t)from < length) {
        // The destination starts inside the source: copy from the end.
        pair first = load(from);
        for (size_t end = length; end > 32; end -= 32) store(to + end - 32, load(from + end - 32));
        store(to, first);
    } else if (length >= LONG_COPY_BYTES && (uintptr_t)from - (uintptr_t)to >= length) {
        return __real_memcpy(to, from, length);
    } else {
        pair last = load(from + length - 32);
        for (size_t at = 0; at < length - 32; at += 32) store(to + at, load(from + at));
        store(to + length - 32, last);
    }
    return to;
}

void *__wrap_memcpy(void *, const void *, size_t) __attribute__((alias("__wrap_memmove")));

// The order of the bytes from which two words were read.
static inline int order(uint64_t left, uint64_t right) {
    left = __builtin_bswap64(left), right = __builtin_bswap64(right);
    return (left > right) - (left < right);
}

int __wrap_memcmp(const void *first, const void *second, size_t length) {
    const uint8_t *left = first, *right = second;
    if (length >= 8) {
        size_t at = 0, last = length - 8;
        while (at < last && AT(word, left + at) == AT(word, right + at)) at += 8;
        if (at > last) at = last;
        return order(AT(word, left + at), AT(word, right + at));
    }
    if (length >= 4) {
        return order(AT(half, left) | (uint64_t)AT(half, left + length - 4) << 32,
                     AT(half, right) | (uint64_t)AT(half, right + length - 4) << 32);
    }
    for (size_t at = 0; at < length; at++) {
        if (left[at] != right[at]) return left[at] - right[at];
    }
    return 0;
}

int __wrap_bcmp(const void *, const void *, size_t) __attribute__((alias("__wrap_memcmp")));
