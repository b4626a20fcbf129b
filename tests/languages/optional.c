// Uses the optional interfaces, with the signatures in docs/reference/backend-sdk.md. A timer emits one event.

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#define IMPORT(interface, name) __attribute__((import_module("zraft:backend/" interface "@0.1.0"), import_name(name)))
#define EXPORT(interface, name) __attribute__((export_name("zraft:backend/" interface "@0.1.0#" name)))

enum { READERS_USERS = 1, LEVEL_INFO = 1, CALLER_HOST = 3 };

typedef struct { const void *first; size_t length; } list_t;
typedef struct { bool is_some; list_t name; } user_t;

IMPORT("events", "emit") void emit(uint64_t index, const char *stream, size_t, const void *data, size_t);
IMPORT("events", "keep") void keep(uint64_t index);
IMPORT("logging", "log") void log_message(uint32_t level, const char *message, size_t);
IMPORT("context", "caller") uint32_t caller(void);
IMPORT("context", "user") void user(user_t *result);

// A real backend must write this to its snapshots too, or a restored replica would differ from the others.
static struct { bool is_some; uint64_t time_ms; } deadline = {true, 1};

EXPORT("streams", "declare") const list_t *declare(void) {
    static const struct { list_t name; uint8_t readers; } bells = {{"bells", 5}, READERS_USERS};
    static const list_t streams = {&bells, 1};
    return &streams;
}

EXPORT("timers", "next") const void *next(void) {
    return &deadline;
}

EXPORT("timers", "due") const list_t *due(uint64_t index, uint64_t time_ms) {
    user_t sender = {.is_some = true};
    user(&sender);
    if (caller() == CALLER_HOST && !sender.is_some && time_ms >= deadline.time_ms) {
        log_message(LEVEL_INFO, "ringing", 7);
        emit(index, "bells", 5, "rung", 4);
        keep(index);
    }
    deadline.is_some = false;

    static const list_t changed = {NULL, 0};
    return &changed;
}
