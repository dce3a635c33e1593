/* mimalloc with kvorum's settings. docs/adr/0006 gives the reasons, and build.rs compiles this file. */

/* A large page has 4 MiB, and a single live block keeps all of it. */
#define MI_ENABLE_LARGE_PAGES 0
/* With transparent huge pages, a page fault clears 2 MiB. */
#define MI_NO_THP 1
#define MI_DEBUG 0
#define MI_BUILD_RELEASE 1

/* The path is relative to the directory of mimalloc's headers. */
#include <../src/static.c>
