// Uses optional interfaces, with the signatures in docs/guides/backends.md. A timer emits one event.

package zraft

import "unsafe"

const readersUsers, levelInfo = 1, 1

//go:wasmimport zraft:backend/events@0.1.0 emit
func emit(index uint64, stream, data string)

//go:wasmimport zraft:backend/logging@0.1.0 log
func logMessage(level uint32, message string)

var deadline = struct {
	isSome bool
	timeMs uint64
}{true, 1}

//go:wasmexport zraft:backend/streams@0.1.0#declare
func declare() unsafe.Pointer {
	begin()
	name, length := text("bells")
	return result(address(result(name, length, readersUsers)), 1)
}

//go:wasmexport zraft:backend/timers@0.1.0#next
func nextDeadline() unsafe.Pointer {
	return unsafe.Pointer(&deadline)
}

//go:wasmexport zraft:backend/timers@0.1.0#due
func due(index, timeMs uint64) unsafe.Pointer {
	begin()
	logMessage(levelInfo, "ringing")
	emit(index, "bells", "rung")
	deadline.isSome = false
	return result(keys(nil))
}
